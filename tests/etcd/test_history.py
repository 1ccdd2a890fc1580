"""The history that a cluster keeps by itself."""

import random
import time
from functools import partial

from meteora.node.disk import history
from meteora.pb.maintenance_pb2 import RevisionTimesReq
from meteora.pb.maintenance_pb2_grpc import MaintenanceServiceStub
from tests.etcd.conftest import Store
from tests.polling import wait_until
from tests.server.served import CALL_SECONDS, served_cluster

QUOTA_BYTES = 16 << 20


def test_history_is_cut_while_it_takes_a_quarter_of_the_quota(tmp_path, free_port, monkeypatch, caplog):
    monkeypatch.setattr(history, "COMPACTION_SECONDS", 0.1)
    with served_cluster(tmp_path, free_port, 1, quota_bytes=QUOTA_BYTES) as cluster:
        node = cluster.leader.node
        store = Store(cluster.leader.channel)
        for _ in range(QUOTA_BYTES // 3 // 100_000):
            store.put(b"a", random.Random(1).randbytes(100_000))
        wait_until(lambda: node.load.history_seconds < 600, "the history is cut")
        wait_until(lambda: node.load.history_bytes < QUOTA_BYTES / history.QUOTA_SHARE, "it takes less")
        assert store.range(b"a").count == 1
    assert "shortening the history to save space" in caplog.text


def test_number_of_revisions_is_kept(tmp_path, free_port, monkeypatch):
    monkeypatch.setattr(history, "COMPACTION_SECONDS", 0.1)
    with served_cluster(tmp_path, free_port, 1, history="3rev") as cluster:
        store = Store(cluster.leader.channel)
        latest = max(store.put(b"a", b"%d" % number).header.revision for number in range(10))
        revisions = cluster.leader.node._state_machine.revisions
        wait_until(lambda: revisions() == (latest, latest - 3), "three revisions are left before the latest")


def test_client_gets_the_time_of_a_revision(tmp_path, free_port):
    with served_cluster(tmp_path, free_port, 1) as cluster:
        began_ms = int(time.time() * 1000)
        revision = Store(cluster.leader.channel).put(b"a", b"1").header.revision
        wait_until(lambda: cluster.leader.node.revision_times.timeline.marks[-1:] > [(revision,)], "it is marked")
        ask = partial(MaintenanceServiceStub(cluster.leader.channel).RevisionTimes, timeout=CALL_SECONDS)
        marked_ms, future_ms = ask(RevisionTimesReq(revisions=[revision, revision + 1])).unix_ms
        assert began_ms <= marked_ms <= time.time() * 1000
        assert future_ms == 0
        assert [ask(RevisionTimesReq(at_unix_ms=each)).revision for each in (0, marked_ms)] == [0, revision]
