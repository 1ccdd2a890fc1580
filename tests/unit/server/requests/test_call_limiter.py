"""The places for costly calls."""

import pytest

from meteora.errors import Overloaded
from meteora.server.requests.call_limiter import CallLimiter
from meteora.server.requests.caller import Caller, Kind

ROOT = Caller(Kind.USER, user="root", has_full_access=True)
ALICE, BOB, CAROL = (Caller(Kind.USER, user=name) for name in ("alice", "bob", "carol"))


def test_user_has_a_limit_of_its_own() -> None:
    places = CallLimiter("work", each=1, total=2)
    with places.taken_by(ALICE), pytest.raises(Overloaded), places.taken_by(ALICE):
        pass


def test_users_share_a_limit_that_leaves_out_root() -> None:
    places = CallLimiter("work", each=1, total=2)
    with places.taken_by(ALICE), places.taken_by(BOB):
        with pytest.raises(Overloaded), places.taken_by(CAROL):
            pass
        with places.taken_by(ROOT):
            pass
    with places.taken_by(CAROL), places.taken_by(ALICE):
        pass
