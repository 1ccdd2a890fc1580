import random
from itertools import product

from hypothesis import given
from hypothesis import strategies as st

from meteora.server.requests.caller import ANONYMOUS, MEMBER, NOBODY, Caller, Kind, Ranges
from meteora.state.users import FROM_KEY, Access, Permission

ALL_KEYS = [bytes(each) for length in range(5) for each in product(b"\x00abc", repeat=length)]
"""Long enough for the first key after any range below."""

keys = st.text("abc\x00", max_size=3).map(str.encode)
ranges = st.builds(Permission, st.just(Access.READ), keys, keys | st.just(FROM_KEY))


def holds(permission: Permission, key: bytes) -> bool:
    if not permission.range_end:
        return key == permission.key
    return permission.key <= key and (permission.range_end == FROM_KEY or key < permission.range_end)


@given(st.lists(ranges, max_size=6), keys)
def test_a_key_is_permitted_if_any_range_holds_it(permissions: list[Permission], key: bytes) -> None:
    assert Ranges(permissions).hold(key) == any(holds(each, key) for each in permissions)


@given(
    st.lists(ranges, max_size=6), ranges.filter(lambda each: each.range_end == FROM_KEY or each.range_end > each.key)
)
def test_a_range_is_permitted_if_every_key_of_it_is(permissions: list[Permission], asked: Permission) -> None:
    keys_asked = [key for key in ALL_KEYS if holds(asked, key)]
    are_all_permitted = all(any(holds(each, key) for each in permissions) for key in keys_asked)
    assert Ranges(permissions).hold(asked.key, asked.range_end) == are_all_permitted


def test_reading_and_writing_need_both_rights() -> None:
    both, one = Permission(Access.READWRITE, b"both"), Permission(Access.READ, b"one")
    caller = Caller(Kind.USER, readable=Ranges([both, one]), writable=Ranges([both]))
    assert caller.may(Access.READWRITE, b"both")
    assert not caller.may(Access.READWRITE, b"one")


def test_only_users_depend_on_permissions() -> None:
    assert [each.may(Access.WRITE, b"a", FROM_KEY) for each in (ANONYMOUS, MEMBER, NOBODY)] == [True, True, False]


def test_set_of_keys_is_judged_by_one_key_a_range() -> None:
    chance, all_keys = random.Random(1), [bytes([number]) for number in range(1, 40)]
    for _ in range(500):
        bounds = [sorted(chance.sample(all_keys, 2)) for _ in range(chance.randrange(4))]
        ranges = Ranges(Permission(Access.READ, key, chance.choice([end, end, b"", FROM_KEY])) for key, end in bounds)
        keys = [key for key in all_keys if chance.random() < (0.8 if ranges.hold(key) else 0.03)]
        asked: list[bytes] = []

        def first_from(start: bytes, keys: list[bytes] = keys, asked: list[bytes] = asked) -> bytes | None:
            asked.append(start)
            return next((key for key in keys if key >= start), None)

        assert ranges.contains_all(first_from) == all(map(ranges.hold, keys))
        assert len(asked) <= len(bounds) + 1


def test_prefix_is_held_if_all_its_keys_are() -> None:
    chance = random.Random(1)
    keys = [bytes(each) for length in (1, 2, 3) for each in product(b"ab\xff", repeat=length)]
    for _ in range(300):
        bounds = [sorted(chance.sample(keys[:12], 2)) for _ in range(chance.randrange(3))]
        ranges = Ranges(Permission(Access.READ, key, chance.choice([end, end, b"", FROM_KEY])) for key, end in bounds)
        for prefix in keys[:12]:
            below = [prefix + rest for rest in (b"", b"\x00", *keys)]
            assert ranges.contains_prefix(prefix) == all(map(ranges.hold, below)), (bounds, prefix)
