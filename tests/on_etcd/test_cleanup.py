"""The tests' own etcd."""

from tests.etcd.real_etcd import Etcds


def test_etcd_leaves_no_files(tmp_path, free_port):
    with Etcds(tmp_path, free_port):
        assert list(tmp_path.iterdir())
    assert not list(tmp_path.iterdir())
