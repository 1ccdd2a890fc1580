import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

import bcrypt
import pytest

from meteora.errors import InvalidRequest, Overloaded
from meteora.server.access import passwords
from meteora.server.access.passwords import IN_TURN, MAX_PASSWORD_BYTES, Passwords
from tests.polling import until

pytestmark = pytest.mark.usefixtures("no_leaks")


def with_passwords(story: Callable[[Passwords], Coroutine[Any, Any, None]], bcrypt_cost: int | None = None) -> None:
    async def run() -> None:
        passwords = Passwords(bcrypt_cost)
        try:
            await story(passwords)
        finally:
            await passwords.close()

    asyncio.run(run())


def test_only_the_right_password_is_right() -> None:
    async def story(passwords: Passwords) -> None:
        known = await passwords.hash("secret")
        assert "secret" not in known
        assert known.startswith("$argon2id$")
        assert await passwords.is_right(known, "secret")
        assert not await passwords.is_right(known, "Secret")
        assert not await passwords.is_right("no hash at all", "secret")

    with_passwords(story)


@pytest.mark.parametrize("password", ["pässword", "x" * 100], ids=["short", "long"])
def test_bcrypt_hash_from_etcd_is_checked(password: str) -> None:
    known = bcrypt.hashpw(password.encode()[:72], bcrypt.gensalt(4, b"2a")).decode()

    async def story(passwords: Passwords) -> None:
        assert await passwords.is_right(known, password)
        assert not await passwords.is_right(known, f"y{password}")
        assert not await passwords.is_right(known.replace("$04$", "$99$"), password)

    with_passwords(story)


@pytest.mark.parametrize(
    ("password", "may_be_bcrypt", "prefix"),
    [
        ("ä" * 36, True, "$2a$04$"),
        ("a\x00b", True, "$2a$04$"),
        ("ä" * 36 + "x", True, "$argon"),
        ("a", False, "$argon"),
    ],
)
def test_bcrypt_is_used_where_it_covers_the_password(password: str, may_be_bcrypt: bool, prefix: str) -> None:
    async def story(passwords: Passwords) -> None:
        known = await passwords.hash(password, may_be_bcrypt=may_be_bcrypt)
        assert known.startswith(prefix)
        assert await passwords.is_right(known, password)
        assert not await passwords.is_right(known, f"{password[:-1]}y")
        assert not await passwords.is_right(None, "")

    with_passwords(story, bcrypt_cost=4)


@pytest.mark.parametrize("password_hash", [None, ""])
@pytest.mark.parametrize("password", ["", "anything"])
def test_who_has_no_password_has_none_that_is_right(password_hash: str | None, password: str) -> None:
    async def story(passwords: Passwords) -> None:
        assert not await passwords.is_right(password_hash, password)

    with_passwords(story)


def test_more_than_may_wait_are_turned_away_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(passwords, "MAX_WAITING", 4)

    async def story(made: Passwords) -> None:
        attempts = [made.is_right(None, "x") for _ in range(passwords.MAX_WAITING + 3)]
        outcomes = await asyncio.gather(*attempts, return_exceptions=True)
        assert [type(each) for each in outcomes].count(Overloaded) == 3
        assert not await made.is_right(None, "x")

    with_passwords(story)


def test_a_password_of_any_length_is_not_hashed() -> None:
    async def story(passwords: Passwords) -> None:
        with pytest.raises(InvalidRequest):
            await passwords.hash("x" * (MAX_PASSWORD_BYTES + 1))

    with_passwords(story)


def counted_hashes(made: Passwords) -> list[str]:
    """Return a list that gets each password that is checked by a whole hash."""
    checked, verify = [], made._verify
    made._verify = lambda known, password: checked.append(password) or verify(known, password)
    return checked


def test_crowd_with_one_password_takes_one_hash() -> None:
    async def story(made: Passwords) -> None:
        known, checked = await made.hash("secret"), counted_hashes(made)
        assert all(await asyncio.gather(*(made.is_right(known, "secret") for _ in range(1_000))))
        assert checked == ["secret"]

    with_passwords(story)


def test_each_miss_takes_a_whole_hash() -> None:
    async def story(made: Passwords) -> None:
        known, changed = await made.hash("secret"), await made.hash("new")
        assert await made.is_right(known, "secret")
        checked = counted_hashes(made)
        for attempt in 2 * [(known, "guess"), (changed, "secret"), (None, "secret"), (None, "")]:
            assert not await made.is_right(*attempt)
        assert len(checked) == 8

    with_passwords(story, bcrypt_cost=4)


def test_right_password_is_erased_without_another_login(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(passwords, "REMEMBERED_SECONDS", 0.01)

    async def story(made: Passwords) -> None:
        known, checked = await made.hash("secret"), counted_hashes(made)
        for _ in range(2):
            assert await made.is_right(known, "secret")
            await until(lambda: not made._verified)
        assert len(checked) == 2

    with_passwords(story, bcrypt_cost=4)


def test_only_a_check_that_has_begun_outlasts_its_caller() -> None:
    async def story(made: Passwords) -> None:
        known, results = await made.hash("secret"), []

        def leave() -> None:
            calls.cancel()

        calls = asyncio.gather(*(made.is_right(known, each, leave, results.append) for each in ("secret", "x")))
        with pytest.raises(asyncio.CancelledError):
            await calls
        await made.hash("a turn after theirs")
        assert results == [True]

    with_passwords(story, bcrypt_cost=4)


def test_crowd_leaves_iterations_to_other_calls() -> None:
    async def story(made: Passwords) -> None:
        known, results, seen = await made.hash("secret"), [], set()
        await made.is_right(known, "secret")
        crowd = asyncio.gather(*(made.is_right(known, "secret", end=results.append) for _ in range(3 * IN_TURN)))
        while not crowd.done():
            seen.add(len(results))
            await asyncio.sleep(0)
        assert seen == {0, IN_TURN, 2 * IN_TURN, 3 * IN_TURN}

    with_passwords(story, bcrypt_cost=4)
