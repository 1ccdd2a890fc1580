"""Keys from a backup, without a cluster."""

import io
import lzma
import tempfile

import pytest

from meteora.errors import BackupDamaged, InvalidRequest
from meteora.offline.export import export_backup
from tests.cluster.earlier_data import CHANGED, CONTENT, SAMPLES


def sample(release):
    return lzma.decompress((SAMPLES / f"{release}.backup.xz").read_bytes())


@pytest.fixture(autouse=True)
def nothing_remains(tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    yield
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("release", ["0.2.0", "0.3.0", "0.4.0"])
@pytest.mark.parametrize("prefix", [b"", max(CONTENT, key=lambda key: len(CONTENT[key]))[:2]])
def test_backup_of_each_release_is_exported(release, prefix):
    leased = CHANGED if release >= "0.3.0" else None
    expected = sorted(pair for pair in CONTENT.items() if pair[0].startswith(prefix) and pair[0] != leased)
    assert list(export_backup(io.BytesIO(sample(release)), prefix)) == expected


def test_backup_that_is_cut_off_yields_no_key():
    with pytest.raises(BackupDamaged):
        next(export_backup(io.BytesIO(sample("0.3.0")[:-1]), b""))


def test_backup_without_revisions_has_no_past():
    with pytest.raises(InvalidRequest, match="no revisions"):
        next(export_backup(io.BytesIO(sample("0.2.0")), b"", 1))
