import asyncio
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any

import pytest

from meteora.errors import PermissionDenied, Unauthenticated
from meteora.features import OWN_RELEASE, SUPPORTED_LEVEL
from meteora.node.node import Node
from meteora.pb import kv_pb2
from meteora.server.requests.gate import Gate, digest_of
from meteora.server.services.meteora.kv_service import KvService
from meteora.server.services.meteora.replies import Replies
from meteora.state.users import ROOT, Access, Change, Permission, Role, Token, User
from tests.polling import until
from tests.unit.node.nodes import Network, running, soon
from tests.unit.server.strangers import begin

NOW = 1_000.0


def with_gate(folder: Path, story: Callable[[Gate, Node], Coroutine[Any, Any, None]]) -> None:
    """A node whose users are enabled: alice, who may read a and write b, and root; each has a token of its name."""

    async def run() -> None:
        async with running(folder, Network(), release=OWN_RELEASE) as one:
            await until(lambda: one.node.feature_level.current == SUPPORTED_LEVEL)
            role = Role((Permission(Access.READ, b"a"), Permission(Access.WRITE, b"b")))
            users = {ROOT: User("hash", (ROOT,)), "alice": User("hash", ("hers", "a role that is gone"))}
            tokens = {digest_of(name): Token(name, int(NOW * 1000) + 1) for name in users}
            await one.node.change_users(Change(0, users, {"hers": role}, tokens, True, b"secret"), soon())
            await story(Gate(one.node, lambda: NOW), one.node)

    asyncio.run(run())


def test_who_is_logged_in_may_do_what_its_roles_permit(tmp_path: Path) -> None:
    async def story(gate: Gate, _: Node) -> None:
        gate.check("Bearer alice", Access.READ, b"a")
        gate.check("bearer alice", Access.WRITE, b"b")
        for access, key in ((Access.WRITE, b"a"), (Access.READ, b"b"), (Access.READ, b"c")):
            with pytest.raises(PermissionDenied, match="alice"):
                gate.check("Bearer alice", access, key)
        gate.check("Bearer root", Access.WRITE, b"anything")
        assert (gate.denied, gate.unauthenticated) == (3, 0)

    with_gate(tmp_path, story)


@pytest.mark.parametrize("authorization", [None, "Bearer expired"])
def test_request_before_a_login_warns_of_nothing(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, authorization: str | None
) -> None:
    """Clients log in once a node asks for it."""

    async def story(gate: Gate, _: Node) -> None:
        caplog.clear()
        with pytest.raises(Unauthenticated):
            gate.check(authorization, Access.READ, b"a")
        assert [each.levelname for each in caplog.records] == ["INFO"]

    with caplog.at_level("INFO"):
        with_gate(tmp_path, story)


@pytest.mark.parametrize(
    "authorization", [None, "", "Bearer ", "Bearer bob", "Bearer", "bob", "Basic alice", "Member secret", "Member "]
)
def test_whatever_is_no_valid_token_is_refused(tmp_path: Path, authorization: str | None) -> None:
    async def story(gate: Gate, _: Node) -> None:
        with pytest.raises(Unauthenticated):
            gate.check(authorization, Access.READ, b"a")
        with pytest.raises(Unauthenticated):
            await gate.admit(authorization, soon(), accepts_members=True)

    with_gate(tmp_path, story)


def test_a_token_ends_when_it_expires_although_it_is_remembered(tmp_path: Path) -> None:
    async def story(_: Gate, node: Node) -> None:
        now = [NOW]
        gate = Gate(node, lambda: now[0])
        gate.check("Bearer alice", Access.READ, b"a")
        now[0] += 1
        with pytest.raises(Unauthenticated, match="log in again"):
            gate.check("Bearer alice", Access.READ, b"a")

    with_gate(tmp_path, story)


def test_what_is_remembered_ends_with_the_next_change(tmp_path: Path) -> None:
    async def story(gate: Gate, node: Node) -> None:
        gate.check("Bearer alice", Access.READ, b"a")
        await node.change_users(Change(node.users.revision, {"alice": User("hash")}), soon())
        with pytest.raises(PermissionDenied):
            gate.check("Bearer alice", Access.READ, b"a")
        await node.change_users(Change(node.users.revision, {"alice": None}), soon())
        with pytest.raises(Unauthenticated):
            gate.check("Bearer alice", Access.READ, b"a")

    with_gate(tmp_path, story)


def test_only_root_gets_where_root_is_needed(tmp_path: Path) -> None:
    async def story(gate: Gate, _: Node) -> None:
        assert (await gate.admit("Bearer root", soon(), is_root_needed=True)) is not None
        with pytest.raises(PermissionDenied, match="needs the role root"):
            await gate.admit("Bearer alice", soon(), is_root_needed=True)

    with_gate(tmp_path, story)


def test_a_member_is_let_in_where_members_are_by_what_only_members_know(tmp_path: Path) -> None:
    async def story(gate: Gate, node: Node) -> None:
        proof = gate.member_authorization
        await gate.admit(proof, soon(), is_root_needed=True, accepts_members=True)
        with pytest.raises(Unauthenticated):
            await gate.admit(proof, soon(), is_root_needed=True)
        with pytest.raises(Unauthenticated):
            gate.check(proof, Access.READ, b"a")
        await node.change_users(Change(node.users.revision, secret=b"another"), soon())
        with pytest.raises(Unauthenticated):
            await gate.admit(proof, soon(), is_root_needed=True, accepts_members=True)

    with_gate(tmp_path, story)


@pytest.mark.parametrize("authorization", [None, "Bearer alice"])
def test_read_that_waited_while_auth_was_enabled_needs_a_login(tmp_path: Path, authorization: str | None) -> None:
    async def run() -> None:
        async with running(tmp_path, Network(), release=OWN_RELEASE) as one:
            node = one.node
            await until(lambda: node.feature_level.current == SUPPORTED_LEVEL)
            await one.put(b"a", b"secret")
            await until(lambda: not node.staleness.is_behind)
            # It is acknowledged elsewhere, and this node has yet to apply it.
            is_write_stalled, one.state_machine.database.is_write_stalled = (
                one.state_machine.database.is_write_stalled,
                lambda: True,
            )
            role, alice = Role((Permission(Access.READ, b"a"),)), User("hash", ("hers",))
            tokens = {digest_of("alice"): Token("alice", 1 << 50)}
            enabling = node.change_users(Change(0, {"alice": alice}, {"hers": role}, tokens, True, b"secret"), soon())
            await until(lambda: node.status().commit_index > node.status().applied_index)
            metadata = {"authorization": authorization} if authorization else {}
            get = KvService(node, Replies(node)).Get
            asked = begin(node, "meteora.kv.KvService", get, kv_pb2.GetReq(key=b"a"), **metadata)
            await asyncio.sleep(0)
            one.state_machine.database.is_write_stalled = is_write_stalled
            await enabling
            if authorization:
                assert b"secret" in await asked
                return
            with pytest.raises(Unauthenticated, match="enabled"):
                await asked

    asyncio.run(run())
