import asyncio

import pytest

from meteora.client import AsyncClient
from meteora.client.core.cluster_choice import choose_cluster, endpoints_to_compare
from meteora.client.core.outcome import AttemptOutcome, Failure
from meteora.client.core.routing import Routes
from meteora.errors import NotApplied, Unauthenticated
from meteora.pb.raft_pb2 import NodeStatusReply
from tests.unit.client.remote import Remote, hangs, node_status

MEMBERS = {1: "a:1", 2: "b:1", 3: "c:1"}
OLD, NEW = 7, 8
SILENT = Failure(AttemptOutcome.UNSERVED, "no answer")
DOWN = Failure(AttemptOutcome.UNSERVED, "can't connect: Connection refused")
BUSY = Failure(AttemptOutcome.NOT_APPLIED, "no leader to check the token")
LOGIN = Failure(AttemptOutcome.REFUSED, "log in", Unauthenticated)


def old(node_id: int, leader_id: int = 0) -> NodeStatusReply:
    status = node_status(node_id, leader_id, MEMBERS)
    status.cluster_id = OLD
    return status


def alone(*, is_founder: bool) -> NodeStatusReply:
    status = node_status(1, 1, {1: "a:1"})
    status.cluster_id, status.is_lone_founder = NEW, is_founder
    return status


FOUNDER, RESTORED = alone(is_founder=True), alone(is_founder=False)


def routes(cluster_id: int) -> Routes:
    made = Routes(tuple(MEMBERS.values()))
    if cluster_id:
        made.use(cluster_id)
        made.learn("a:1", MEMBERS, 1)
    return made


@pytest.mark.parametrize(
    ("before", "answers", "after"),
    [
        pytest.param(0, (FOUNDER, old(2, 2), old(3, 2)), OLD, id="new client, lost disk"),
        pytest.param(0, (FOUNDER, old(2), SILENT), OLD, id="new client, lost disk and majority"),
        pytest.param(0, (FOUNDER, LOGIN, LOGIN), 0, id="new client, lost disk, auth"),
        pytest.param(0, (FOUNDER, SILENT, SILENT), NEW, id="new client, first start"),
        pytest.param(0, (RESTORED, old(2), SILENT), NEW, id="new client, old member is back"),
        pytest.param(OLD, (FOUNDER, SILENT, SILENT), OLD, id="lost disk in an outage"),
        pytest.param(OLD, (RESTORED, SILENT, SILENT), NEW, id="restore"),
        pytest.param(OLD, (RESTORED, old(2), SILENT), NEW, id="restore, old member is back"),
        pytest.param(OLD, (RESTORED, old(2), old(3)), OLD, id="restore beside an election"),
        pytest.param(OLD, (RESTORED, LOGIN, LOGIN), OLD, id="restore beside a cluster with auth"),
        pytest.param(OLD, (RESTORED, BUSY, BUSY), OLD, id="restore beside an election with auth"),
        pytest.param(OLD, (RESTORED, old(2), BUSY), OLD, id="restore beside a busy member"),
        pytest.param(OLD, (RESTORED, BUSY, SILENT), NEW, id="restore, old member with auth is back"),
        pytest.param(0, (FOUNDER, BUSY, SILENT), 0, id="new client, lost disk, busy member"),
    ],
)
def test_client_chooses_the_right_cluster(before: int, answers: tuple[NodeStatusReply, ...], after: int) -> None:
    assert choose_cluster(routes(before), dict(zip(MEMBERS.values(), answers, strict=True))) == after


@pytest.mark.parametrize(
    ("before", "answers", "after"),
    [
        pytest.param(OLD, (RESTORED, SILENT, SILENT), OLD, id="slow members"),
        pytest.param(OLD, (RESTORED, old(2), SILENT), OLD, id="one slow member"),
        pytest.param(OLD, (RESTORED, DOWN, DOWN), NEW, id="restore"),
        pytest.param(0, (RESTORED, SILENT, SILENT), 0, id="new client, slow members"),
        pytest.param(0, (FOUNDER, SILENT, SILENT), 0, id="new client, lost disk, slow members"),
        pytest.param(0, (FOUNDER, DOWN, DOWN), NEW, id="new client, first start"),
        pytest.param(0, (old(1), SILENT, SILENT), OLD, id="new client, outage"),
    ],
)
def test_silence_in_a_short_survey_decides_nothing(
    before: int, answers: tuple[NodeStatusReply, ...], after: int
) -> None:
    assert choose_cluster(routes(before), dict(zip(MEMBERS.values(), answers, strict=True)), 0.1) == after


class Slow(Remote):
    """A member that answers no status request in time."""

    def NodeStatus(self, request, context):
        hangs(context)


def test_slow_members_do_not_make_a_client_leave() -> None:
    foreign, slow = Remote(1), Slow(2)
    foreign.knows({1: foreign.endpoint}, 1)

    async def put() -> None:
        async with AsyncClient([foreign.endpoint, slow.endpoint], timeout_seconds=0.6) as client:
            client._calls.routes.use(OLD)
            await client.put("key", "value")

    try:
        with pytest.raises(NotApplied):
            asyncio.run(put())
    finally:
        foreign.stop()
        slow.stop()


def test_new_client_rejects_two_live_clusters() -> None:
    with pytest.raises(NotApplied, match=r"different clusters \(a:1: 0+8; b:1: 0+7\)"):
        choose_cluster(routes(0), {"a:1": RESTORED, "b:1": old(2, 2)})


def test_first_request_asks_only_endpoints_of_no_member() -> None:
    assert endpoints_to_compare(Routes(("a:1", "b:1", "x:1")), "a:1", old(1, 2)) == ["x:1"]
