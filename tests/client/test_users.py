"""Users on a cluster that knows them: what they may not see ends a watch, and logins are renewed in the background."""

import asyncio

import pytest

from meteora.client import AsyncClient, Client, LeaseLost, Permission, Put
from meteora.client.core.etcd_methods import ENTER_ROUND, LEAVE_ROUND
from meteora.errors import PermissionDenied, Unauthenticated
from meteora.pb.etcd import round_pb2
from tests.client.conftest import PATIENT_SECONDS
from tests.client.nodes import needs_server, serving
from tests.client.test_shared import add


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory, free_port):
    """A node that knows alice, who may read and write what begins with a, read the key c, and write the key d."""
    with serving(tmp_path_factory.mktemp("users"), free_port, 1) as endpoint:
        with Client(endpoint) as anybody:
            for name in ("root", "alice"):
                anybody.add_user(name, f"{name}'s")
            anybody.grant_role("root", "root")
            anybody.add_role("hers")
            anybody.grant_permission("hers", Permission("readwrite", b"a", b"b"))
            anybody.grant_permission("hers", Permission("read", b"c"))
            anybody.grant_permission("hers", Permission("write", b"d"))
            anybody.grant_role("alice", "hers")
            anybody.enable_users()
        yield endpoint


@pytest.fixture
def as_alice(endpoint):
    """A function that runs a scenario with alice's client."""

    async def with_client(scenario):
        async with asyncio.timeout(PATIENT_SECONDS), AsyncClient(endpoint, username="alice", password="alice's") as her:
            await scenario(her)

    return lambda scenario: asyncio.run(with_client(scenario))


def test_watch_of_keys_that_the_user_may_not_read_is_refused(as_alice):
    async def scenario(her):
        with pytest.raises(PermissionDenied):
            async with her.watch("b"):
                pass
        async with her.watch(prefix="c") as changes:
            with pytest.raises(PermissionDenied):
                await anext(changes)

    as_alice(scenario)


def test_expiring_put_outlasts_the_loss_of_another_permission(as_alice, endpoint):
    async def scenario(her):
        async with AsyncClient(endpoint, username="root", password="root's", timeout_seconds=PATIENT_SECONDS) as root:
            await root.grant_permission("hers", Permission("write", b"lent"))
            await her.put("lent", "", ttl_seconds=3600)
            await root.revoke_permission("hers", b"lent")
        await her.put("a/expiring", "", ttl_seconds=3600)
        with pytest.raises(PermissionDenied):
            await her.put("lent", "", ttl_seconds=3600)

    as_alice(scenario)


def test_queue_needs_only_the_permission_for_its_prefix(as_alice):
    async def scenario(her):
        await her.enqueue("a/jobs/", "x")
        for _ in range(2):
            with pytest.raises(ZeroDivisionError):
                async with her.take("a/jobs/", max_attempts=2):
                    raise ZeroDivisionError
        assert len(await her.entries("a/jobs/.claims/#failed/")) == 1

    as_alice(scenario)


def test_watch_goes_on_with_another_login(as_alice):
    async def scenario(her):
        async with her.watch("a") as changes:
            her._login.token = "expired"
            await her.put("a", "")
            assert (await anext(changes)).key == "a"

    as_alice(scenario)


def test_announced_key_stays_without_the_right_to_read(as_alice, endpoint):
    async def scenario(her):
        async with (
            AsyncClient(endpoint, username="root", password="root's") as root,
            root.watch("d", wait_seconds=0.5) as changes,
            her.announce("d"),
        ):
            await anext(changes)
            assert await anext(changes, None) is None

    as_alice(scenario)


def test_nobody_can_watch(endpoint):
    with Client(endpoint) as nobody, pytest.raises(Unauthenticated), nobody.watch("a"):
        pass


def test_lost_lease_names_a_denied_renewal(as_alice, endpoint):
    async def scenario(her):
        async with AsyncClient(endpoint, username="root", password="root's") as root, her.lease(ttl_seconds=3) as lease:
            await root.put("foreign", "", lease=lease)
            await asyncio.Event().wait()

    with pytest.raises(LeaseLost, match="permission denied"):
        as_alice(scenario)


@pytest.mark.parametrize("key", ["b", "c", "d"])
def test_undo_needs_to_read_and_write_each_key(endpoint, key):
    with (
        Client(endpoint, username="root", password="root's") as root,
        Client(endpoint, username="alice", password="alice's") as her,
    ):
        before = root.put("a", "1")
        plan = root.plan_undo(root.transaction(Put("a", key), Put(key, "undone")))
        with pytest.raises(PermissionDenied, match="all these keys"):
            her.plan_undo(plan.planned_at)
        with pytest.raises(PermissionDenied, match="all these keys"):
            her.undo(plan)
        her.undo(her.plan_undo(prefix="a", to=before))
        assert (root.get("a"), root.get(key)) == (b"1", b"undone")


@pytest.mark.parametrize("key", ["b", "c", "d"])
@needs_server
def test_undo_is_denied_before_its_size_is_known(endpoint, key, monkeypatch):
    monkeypatch.setattr("meteora.state.keyspace.undo.MAX_BYTES", 0)
    with (
        Client(endpoint, username="root", password="root's") as root,
        Client(endpoint, username="alice", password="alice's") as her,
        pytest.raises(PermissionDenied, match="all these keys"),
    ):
        her.plan_undo(root.put(key, "too much to undo"))


def test_undo_compares_no_values_that_its_caller_may_not_read(endpoint):
    with (
        Client(endpoint, username="root", password="root's") as root,
        Client(endpoint, username="alice", password="alice's") as her,
    ):
        root.put("d", "the same")
        with pytest.raises(PermissionDenied, match="all these keys"):
            her.plan_undo(root.put("d", "the same"))


def test_past_needs_to_read_the_whole_prefix(endpoint):
    with Client(endpoint, username="alice", password="alice's") as her:
        revision = her.put("a", "1")
        assert next(her.history(prefix="a")).revision == revision
        with pytest.raises(PermissionDenied):
            next(her.history(prefix="c"))
        with pytest.raises(PermissionDenied):
            her.plan_undo(prefix="c", to=revision)


def test_user_with_some_keys_of_a_prefix_shares_them_without_rounds(as_alice, endpoint):
    async def scenario(her):
        async def count():
            async with her.shared("e/", timeout_seconds=PATIENT_SECONDS) as shared:
                return max([await shared.run(add) for _ in range(5)])

        async with AsyncClient(endpoint, username="root", password="root's") as root:
            await root.grant_permission("hers", Permission("read", b"e/", b"e0"))
            await root.grant_permission("hers", Permission("write", b"e/count"))
        with pytest.raises(PermissionDenied):
            await her._calls.ask(ENTER_ROUND, round_pb2.EnterReq(prefix=b"e/"))
        assert max(await asyncio.gather(count(), count(), count())) == 15

    as_alice(scenario)


@needs_server
def test_user_that_loses_a_prefix_while_waiting_gets_no_ticket(as_alice, endpoint, monkeypatch):
    monkeypatch.setattr("meteora.server.services.meteora.rounds.TICKET_SECONDS", PATIENT_SECONDS)
    request, permission = round_pb2.EnterReq(prefix=b"f/"), Permission("readwrite", b"f/", b"f0")

    async def scenario(her):
        async with AsyncClient(endpoint, username="root", password="root's") as root:
            await root.grant_permission("hers", permission)
            held = await her._calls.ask(ENTER_ROUND, request)
            waiting = asyncio.ensure_future(her._calls.ask(ENTER_ROUND, request))
            await her.get("a")
            await root.revoke_permission("hers", b"f/", b"f0")
            await root._calls.ask(LEAVE_ROUND, held.ticket)
            with pytest.raises(PermissionDenied):
                await waiting

    as_alice(scenario)


def test_role_for_a_prefix_covers_shared_state_and_its_turns(as_alice, monkeypatch):
    monkeypatch.setattr("meteora.client.recipes.shared.STARVING_SECONDS", 0.0)

    async def scenario(her):
        async def count():
            calls = 0
            async with her.shared("a/", timeout_seconds=PATIENT_SECONDS) as shared:
                while not queued.done():
                    await shared.run(lambda state: state.update(count=state.get("count", 0) + 1, keys=len(state)))
                    calls += 1
            return calls

        async with her.watch(prefix="a/.meteora-turn/") as turns:
            queued = asyncio.ensure_future(anext(turns))
            calls = await asyncio.gather(count(), count(), count())
        assert (await her.entry("a/count")).json() == sum(calls)

    as_alice(scenario)
