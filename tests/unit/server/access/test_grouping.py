"""Changes of users that wait together share fsyncs, and end as they would one after another."""

import asyncio

import pytest

from meteora.errors import ChangeRefused, PermissionDenied
from meteora.server.requests.call import OwnCall
from meteora.state.users import ROOT, Access, Permission
from tests.unit.node.nodes import soon
from tests.unit.node.test_shared_fsyncs import fsyncs
from tests.unit.server.access.test_administration import administered, enabled
from tests.unit.server.strangers import own

pytestmark = pytest.mark.long

CHANGES = {
    "login": lambda users, _: users.log_in(ROOT, "secret", "here", soon()),
    "user": lambda users, name: users.add_user(name, "", own()),
    "role": lambda users, name: users.add_role(name, own()),
    "permission": lambda users, name: users.grant_permission("app", Permission(Access.READ, name.encode()), own()),
}


@pytest.mark.parametrize("kind", CHANGES)
def test_changes_of_users_share_fsyncs(tmp_path, kind):
    async def story(users, node):
        await enabled(users)
        await users.add_role("app", own())
        await users.log_in(ROOT, "secret", "here", soon())
        before = fsyncs(node)
        await asyncio.gather(*(CHANGES[kind](users, str(number)) for number in range(40)))
        assert fsyncs(node) - before <= 5

    administered(tmp_path, story)


def test_changes_of_one_role_all_count(tmp_path):
    async def story(users, node):
        await users.add_role("app", own())
        await asyncio.gather(*(CHANGES["permission"](users, name) for name in "abc"))
        assert [each.key for each in node.users.roles["app"].permissions] == [b"a", b"b", b"c"]

    administered(tmp_path, story)


def test_group_outlasts_its_first_caller(tmp_path):
    async def story(users, node):
        first, call = asyncio.create_task(users.add_role("first", own())), own()
        call.ensure_allowed = first.cancel
        await asyncio.create_task(users.add_role("second", call))
        assert "second" in node.users.roles

    administered(tmp_path, story)


def test_one_of_two_equal_changes_is_refused(tmp_path):
    async def story(users, _):
        first, second = await asyncio.gather(*(users.add_role("app", own()) for _ in "ab"), return_exceptions=True)
        assert first is None
        assert isinstance(second, ChangeRefused)

    administered(tmp_path, story)


def test_no_change_follows_the_end_of_its_callers_right(tmp_path):
    async def story(users, node):
        class OfAdmin(OwnCall):
            def ensure_allowed(self):
                if ROOT not in node.users.users["admin"].roles:
                    raise PermissionDenied("admin")

        await users.add_user("admin", "", own())
        await users.grant_role("admin", ROOT, own())
        with pytest.raises(PermissionDenied):
            await asyncio.gather(users.revoke_role("admin", ROOT, own()), users.add_role("app", OfAdmin(soon())))

    administered(tmp_path, story)
