import math

import pytest

from meteora.client import AsyncClient, Client
from meteora.client.core.arguments import as_bytes, as_text, checked_seconds
from meteora.errors import ConfigurationError


@pytest.mark.parametrize(("value", "expected"), [(b"\xff\x00", b"\xff\x00"), ("ключ", "ключ".encode()), ("", b"")])
def test_text_becomes_utf8_and_bytes_stay(value: bytes | str, expected: bytes) -> None:
    assert as_bytes(value) == expected


@pytest.mark.parametrize("value", [None, 1, bytearray(b"x"), ["x"]])
def test_other_types_are_rejected(value: object) -> None:
    with pytest.raises(TypeError, match=f"expected bytes or str, not {type(value).__name__}"):
        as_bytes(value)
    with pytest.raises(TypeError, match=f"expected str, not {type(value).__name__}"):
        as_text(value)


def test_text_may_come_as_utf8() -> None:
    assert as_text("ключ".encode()) == as_text("ключ") == "ключ"


@pytest.mark.parametrize("seconds", [0.0, -1.0, math.nan, math.inf])
def test_time_span_is_finite_and_above_zero(seconds: float) -> None:
    with pytest.raises(ConfigurationError, match="ttl_seconds"):
        checked_seconds("ttl_seconds", seconds)


@pytest.mark.parametrize(
    ("call", "message"),
    [
        (lambda client: client.put("a", "b", lease="7"), "lease is '7'"),
        (lambda client: client.put("a", "b", if_revision="3"), "if_revision is '3'"),
        (lambda client: client.delete("a", if_revision="3"), "if_revision is '3'"),
        (lambda client: client.compact("3"), "revision is '3'"),
        (lambda client: client.lock("a", ttl_seconds="3").__enter__(), "ttl_seconds is '3'"),
        (lambda client: client.lock("a", wait_seconds="3").__enter__(), "wait_seconds is '3'"),
        (lambda client: client.watch("a", after="3").__enter__(), "after is '3'"),
        (lambda client: Client(timeout_seconds="3"), "timeout_seconds is '3'"),
    ],
)
def test_error_names_argument_of_wrong_type(call, message):
    with Client() as client, pytest.raises(TypeError, match=message):
        call(client)


@pytest.mark.parametrize("make", [Client, AsyncClient])
def test_lock_without_a_block_warns(make):
    with pytest.warns(ResourceWarning, match="lock printer was never acquired"):
        make().lock("printer")
