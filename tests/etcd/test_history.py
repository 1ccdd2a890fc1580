"""The history that a cluster keeps by itself."""

import random

from meteora.node.disk import history
from tests.etcd.conftest import Store
from tests.server.served import served_cluster, wait_until

QUOTA_BYTES = 16 << 20


def test_history_is_cut_while_it_takes_a_quarter_of_the_quota(tmp_path, free_port, monkeypatch, caplog):
    monkeypatch.setattr(history, "COMPACTION_SECONDS", 0.1)
    with served_cluster(tmp_path, free_port, 1, "http2", quota_bytes=QUOTA_BYTES) as cluster:
        node = cluster.leader.node
        store = Store(cluster.leader.channel)
        for _ in range(QUOTA_BYTES // 3 // 100_000):
            store.put(b"a", random.Random(1).randbytes(100_000))
        wait_until(lambda: node.load.history_seconds < 600, "the history is cut")
        wait_until(lambda: node.load.history_bytes < QUOTA_BYTES / history.QUOTA_SHARE, "it takes less")
        assert store.range(b"a").count == 1
    assert "the leader shortens the history to save space" in caplog.text
