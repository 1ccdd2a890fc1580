"""etcd's Maintenance service by what its clients rely on. M: members and maintenance."""

import hashlib
import io

import pytest

from meteora.pb import raft_pb2
from meteora.pb.etcd import rpc_pb2 as pb
from meteora.pb.etcd.rpc_pb2_grpc import KVStub, MaintenanceStub
from meteora.state.backup import BackupReader
from tests.etcd.conftest import Store
from tests.etcd.test_kv import refusal
from tests.polling import wait_until
from tests.server.served import CALL_SECONDS, served_cluster

NO_SPACE = ("RESOURCE_EXHAUSTED", "etcdserver: mvcc: database space exceeded")


class Maintenance:
    """The service at one node."""

    def __init__(self, node):
        self.stub = MaintenanceStub(node.channel)

    def ask(self, method, **fields):
        request = getattr(pb, f"{method}Request")(**fields)
        return getattr(self.stub, method)(request, timeout=CALL_SECONDS)


@pytest.fixture
def nodes(cluster):
    return [Maintenance(each) for each in cluster.nodes]


def test_status_tells_where_the_node_stands(cluster, nodes, store):
    store.put(b"a", b"1")
    status = nodes[0].ask("Status")
    assert (status.leader, status.header.revision) == (cluster.leader.config.node_id, store.revision)
    assert status.raftIndex >= status.raftAppliedIndex > 0
    assert status.raftTerm >= 1
    assert (list(status.errors), status.isLearner) == ([], False)
    assert status.dbSize >= status.dbSizeInUse > 0
    assert status.dbSizeQuota > 0


def test_version_is_numbers_and_dots(nodes):
    status = nodes[0].ask("Status")
    assert (3, 5, 13) <= tuple(map(int, status.version.split("."))) < (3, 7)
    assert status.storageVersion == f"{status.version.rpartition('.')[0]}.0"


def test_alarm_of_a_full_node_is_listed_and_refuses_puts(tmp_path, free_port):
    with served_cluster(tmp_path, free_port, 1, min_free_bytes=1 << 60) as cluster:
        (node,) = cluster.nodes
        wait_until(lambda: node.node.disk_space.alarms, "the alarm")
        maintenance, store = Maintenance(node), Store(node.channel)
        alarm = pb.AlarmMember(memberID=1, alarm=pb.NOSPACE)
        assert list(maintenance.ask("Alarm").alarms) == [alarm]
        assert list(maintenance.ask("Status").errors) == ["memberID:1 alarm:NOSPACE "]
        assert refusal(store.put, b"a") == NO_SPACE
        assert refusal(store.grant, 60) == NO_SPACE
        assert store.delete(b"a").deleted == 0
        disarmed = maintenance.ask("Alarm", action="DEACTIVATE", memberID=1, alarm="NOSPACE")
        assert list(disarmed.alarms) == [alarm]


def test_raised_alarm_refuses_puts_of_both_apis_until_it_is_ended(cluster, nodes, stores):
    leader, store = cluster.leader, stores[0]
    alarm = pb.AlarmMember(memberID=2, alarm=pb.NOSPACE)
    store.put(b"a")
    assert list(nodes[0].ask("Alarm", action="ACTIVATE", memberID=2, alarm="NOSPACE").alarms) == [alarm]
    assert refusal(store.put, b"a") == NO_SPACE
    wait_until(lambda: leader.node.disk_space.alarms, "the leader knows")
    assert refusal(leader.put, b"a", b"1")[0] == "RESOURCE_EXHAUSTED"
    assert [each.kind for each in leader.status().alarms] == [raft_pb2.RAISED]
    assert list(nodes[2].ask("Alarm").alarms) == [alarm]
    assert store.delete(b"a").deleted == 1
    assert list(nodes[0].ask("Alarm", action="DEACTIVATE", memberID=2, alarm="NOSPACE").alarms) == [alarm]
    store.put(b"a")
    assert list(nodes[0].ask("Alarm").alarms) == []


def test_alarms_are_filtered_by_type_and_not_by_member(nodes):
    nodes[0].ask("Alarm", action="ACTIVATE", memberID=2, alarm="NOSPACE")
    counts = {
        kind: len(nodes[0].ask("Alarm", memberID=3, alarm=kind).alarms) for kind in ("NONE", "NOSPACE", "CORRUPT")
    }
    nodes[0].ask("Alarm", action="DEACTIVATE", memberID=2, alarm="NOSPACE")
    assert counts == {"NONE": 1, "NOSPACE": 1, "CORRUPT": 0}


def test_alarms_take_any_member_id_up_to_a_limit(nodes, monkeypatch):
    monkeypatch.setattr("meteora.server.services.etcd.maintenance.MAX_ALARMS", 1)
    nodes[0].ask("Alarm", action="ACTIVATE", memberID=99, alarm="NOSPACE")
    refused = refusal(nodes[0].ask, "Alarm", action="ACTIVATE", memberID=98, alarm="NOSPACE")
    ended = nodes[0].ask("Alarm", action="DEACTIVATE", memberID=99, alarm="NOSPACE").alarms
    assert [each.memberID for each in ended] == [99]
    assert "the limit of 1 alarms" in refused[1]


@pytest.mark.usefixtures("store")
def test_hash_of_an_empty_store_is_not_zero(nodes):
    assert nodes[0].ask("Hash").hash


def test_hashes_are_equal_on_all_members(nodes, store, stores):
    store.put(b"a", b"1")
    revision = store.put(b"b", b"2", prev_kv=True).header.revision
    for each in stores:
        # A hash is of what its node has: a linearizable read lets that catch up.
        each.range(b"a")
    before = {each.ask("HashKV", revision=revision).hash for each in nodes}
    assert before == {nodes[0].ask("Hash").hash}
    store.put(b"a", b"2")
    assert nodes[0].ask("HashKV").hash not in before
    assert {nodes[0].ask("HashKV", revision=revision).hash} == before


def test_hash_at_a_revision_that_is_not_there_is_refused(nodes, store):
    store.put(b"a", b"1")
    revision = store.put(b"a", b"2").header.revision
    future = ("OUT_OF_RANGE", "etcdserver: mvcc: required revision is a future revision")
    assert refusal(nodes[0].ask, "HashKV", revision=revision + 1) == future
    store.compact(revision)
    gone = ("OUT_OF_RANGE", "etcdserver: mvcc: required revision has been compacted")
    assert refusal(nodes[0].ask, "HashKV", revision=revision - 1) == gone
    assert nodes[0].ask("HashKV").compact_revision == revision


def test_snapshot_ends_with_its_checksum_and_can_be_restored(nodes, store):
    for key in (b"a", b"b"):
        store.put(key, b"1" * 1_000_000)
    responses = list(nodes[0].ask("Snapshot"))
    remaining = [each.remaining_bytes for each in responses]
    assert remaining == sorted(remaining, reverse=True)
    assert (remaining[-1], remaining.count(0)) == (0, 1)
    data = b"".join(each.blob for each in responses)
    assert len(data) % 512 == 32
    assert data[-32:] == responses[-1].blob == hashlib.sha256(data[:-32]).digest()
    backup = BackupReader(io.BytesIO(data))
    assert sum(len(value) >= 1_000_000 for _, value in backup.records()) == 2
    assert backup.summary is not None


def test_defragmenting_succeeds_at_once(nodes):
    assert nodes[0].ask("Defragment") == pb.DefragmentResponse()


def test_only_the_leader_moves_the_lead(cluster, nodes):
    leader, follower = cluster.leader, cluster.followers[0]
    target = follower.config.node_id
    refused = "FAILED_PRECONDITION"
    assert refusal(Maintenance(follower).ask, "MoveLeader", targetID=target) == (refused, "etcdserver: not leader")
    bad = (refused, "etcdserver: bad leader transferee")
    assert refusal(Maintenance(leader).ask, "MoveLeader", targetID=99) == bad
    assert Maintenance(leader).ask("MoveLeader", targetID=target) == pb.MoveLeaderResponse()
    assert follower.node.leads


def test_downgrades_are_refused(nodes):
    malformed = ("INVALID_ARGUMENT", "etcdserver: wrong downgrade target version format")
    assert refusal(nodes[0].ask, "Downgrade", version="old") == malformed
    invalid = ("INVALID_ARGUMENT", "etcdserver: invalid downgrade target version")
    assert refusal(nodes[0].ask, "Downgrade", version="3.5.0") == invalid
    none = ("FAILED_PRECONDITION", "etcdserver: no inflight downgrade job")
    assert refusal(nodes[0].ask, "Downgrade", action="CANCEL") == none


def test_streamed_range_comes_in_parts_of_one_revision(cluster, store):
    for number in range(3):
        store.put(b"%d" % number, b"x" * 700_000)
    stub = KVStub(cluster.nodes[0].channel)
    parts = [each.range_response for each in stub.RangeStream(pb.RangeRequest(key=b"0", range_end=b"9"))]
    assert [pair.key for part in parts for pair in part.kvs] == [b"0", b"1", b"2"]
    assert [part.header.revision for part in parts] == [0] * (len(parts) - 1) + [store.revision]
    assert len(parts) > 1
    assert (parts[-1].count, parts[-1].more) == (3, False)


def test_streamed_range_has_no_other_order(cluster):
    stub = KVStub(cluster.nodes[0].channel)
    request = pb.RangeRequest(key=b"a", range_end=b"b", sort_target="VERSION", sort_order="ASCEND")
    assert refusal(lambda: list(stub.RangeStream(request)))[0] == "UNIMPLEMENTED"


def test_streamed_range_takes_a_sort_target_alone(cluster, store):
    for key in (b"b", b"c", b"a"):
        store.put(key)
    request = pb.RangeRequest(key=b"a", range_end=b"z", sort_target="CREATE", limit=2)
    (part,) = (each.range_response for each in KVStub(cluster.nodes[0].channel).RangeStream(request))
    assert ([pair.key for pair in part.kvs], part.count, part.more) == ([b"b", b"c"], 3, True)
