"""A node logs the failure of a background task, and goes on with it."""

from tests.polling import wait_until
from tests.server.served import served_cluster


def test_writer_of_promises_survives_an_error(tmp_path, free_port, caplog):
    with served_cluster(tmp_path, free_port, 2) as cluster:
        promises = cluster.nodes[0].config.data_directory / "promises"
        wait_until(promises.exists, "the promises are noted")
        promises.with_name("link").symlink_to("missing/promises")
        promises.with_name("link").replace(promises)
        cluster.nodes[0].put(b"key", b"value")
        wait_until(
            lambda: 'task failed, restarting it task="persist the peers\' acknowledgements"' in caplog.text, "a line"
        )
        promises.unlink()
        wait_until(promises.exists, "the promises are noted again")
