"""A released reply gets a new field only if the caller asks for it: a strict parser of JSON rejects unknown fields."""

import subprocess

import pytest

from meteora.pb import maintenance_pb2, maintenance_pb2_grpc
from tests.cluster.earlier_release import RELEASE_0_5_0
from tests.house.source import ROOT
from tests.house.test_public_surface import proto_facts
from tests.polling import wait_until
from tests.server.served import served_cluster


def exported(node):
    return maintenance_pb2_grpc.MaintenanceServiceStub(node.channel).Export(maintenance_pb2.ExportReq())


def times_within_an_outage(node):
    timeline = node.node._state_machine.timeline
    for _ in range(2):
        node.put(b"key", b"value")
        wait_until(lambda: timeline.marks and timeline.marks[-1].revision == node.node.revision, "the write has a mark")
    *_, before, after = timeline.marks
    timeline.marks[:-1], timeline._unix_times = [before._replace(unix_ms=before.unix_ms - 60_000)], None
    request = maintenance_pb2.RevisionTimesReq(at_unix_ms=after.unix_ms - 30_000)
    return [maintenance_pb2_grpc.MaintenanceServiceStub(node.channel).RevisionTimes(request)]


ON_REQUEST = {
    "meteora.raft.Member.is_connected": lambda node: node.status().members,
    "meteora.maintenance.ExportPart.included_leased_keys": exported,
    "meteora.maintenance.RevisionTimesReply.outage_ms": times_within_an_outage,
}
"""Each new field, with a call as an earlier program makes it, which returns the messages that could have the field."""


def fields_of_replies(facts):
    """Return the names of the fields of each message that a reply can contain."""
    types = {each.partition(" = ")[0]: each.split()[-1] for each in facts if " = " in each and ": " in each}
    waiting = {each.partition(" returns ")[2].partition(",")[0] for each in facts if ") returns " in each}
    found = {}
    while waiting:
        message = waiting.pop()
        found[message] = {name for name in types if name.rpartition(".")[0] == message}
        waiting |= {types[name] for name in found[message]} - found.keys()
    return found


def test_each_new_field_of_a_released_reply_is_listed():
    command = ["git", "show", f"{RELEASE_0_5_0}:tests/data/public_surface.txt"]
    shown = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    if shown.returncode:
        pytest.skip("earlier releases are not in the history of this clone (git fetch --unshallow)")
    released, present = fields_of_replies(shown.stdout.splitlines()), fields_of_replies(list(proto_facts()))
    assert {field for message in released for field in present[message] - released[message]} == ON_REQUEST.keys()


@pytest.mark.long
@pytest.mark.parametrize("field", ON_REQUEST)
def test_new_field_is_unset_for_an_earlier_program(field, tmp_path, free_port):
    with served_cluster(tmp_path, free_port, 1) as cluster:
        cluster.nodes[0].put(b"key", b"value")
        messages = list(ON_REQUEST[field](cluster.nodes[0]))
    assert {each.DESCRIPTOR.full_name for each in messages} == {field.rpartition(".")[0]}
    assert field not in {each.full_name for message in messages for each, _ in message.ListFields()}
