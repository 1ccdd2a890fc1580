"""The caller of a lasting stream is judged by its user, whatever becomes of its token."""

import pytest

from meteora.errors import PermissionDenied, Unauthenticated
from meteora.server.requests.gate import Gate, digest_of
from meteora.server.requests.stream_permissions import StreamPermissions
from meteora.state.users import Access, Change, Role, User
from tests.unit.node.nodes import soon
from tests.unit.server.requests.test_gate import NOW, with_gate

ALICE = "Bearer alice"


async def change(node, **fields):
    await node.change_users(Change(node.users.revision, **fields), soon())


def test_stream_outlasts_the_token_that_began_it(tmp_path):
    async def story(_, node):
        now = [NOW]
        gate = Gate(node, lambda: now[0])
        permissions = StreamPermissions(gate, ALICE)
        now[0] += 1_000
        await change(node, tokens={digest_of("alice"): None})
        assert not permissions.has_changed()
        permissions.ensure_may(Access.READ, b"a")
        with pytest.raises(PermissionDenied):
            permissions.ensure_may(Access.READ, b"b")

    with_gate(tmp_path, story)


@pytest.mark.parametrize(
    ("fields", "error"),
    [
        ({"roles": {"hers": Role(())}}, PermissionDenied),
        ({"users": {"alice": None}}, Unauthenticated),
        ({"users": {"alice": User("another hash", ("hers",))}}, Unauthenticated),
    ],
    ids=["role", "user", "password"],
)
def test_right_ends_with_its_role_its_user_or_its_password(tmp_path, fields, error):
    async def story(gate, node):
        permissions = StreamPermissions(gate, ALICE)
        permissions.ensure_may(Access.READ, b"a")
        await change(node, **fields)
        assert permissions.has_changed()
        with pytest.raises(error):
            permissions.ensure_may(Access.READ, b"a")

    with_gate(tmp_path, story)


def test_anonymous_stream_has_no_right_once_auth_is_enabled(tmp_path):
    async def story(gate, node):
        await change(node, enabled=False)
        permissions = StreamPermissions(gate, None)
        permissions.ensure_may(Access.READ, b"anything")
        await change(node, enabled=True)
        with pytest.raises(Unauthenticated):
            permissions.ensure_may(Access.READ, b"a")

    with_gate(tmp_path, story)


def test_stream_keeps_a_login_that_its_node_learns_of_later(tmp_path):
    async def story(gate, node):
        tokens = dict(node.users.tokens)
        await change(node, enabled=False)
        permissions = StreamPermissions(gate, ALICE)
        await change(node, enabled=True, tokens=tokens)
        permissions.ensure_may(Access.READ, b"a")

    with_gate(tmp_path, story)
