"""Checks and conversions of callers' arguments."""

import math
import sys
from inspect import isasyncgen, isawaitable, iscoroutine, isgenerator

from meteora.errors import ConfigurationError


def as_bytes(value: bytes | str) -> bytes:
    """Return bytes as they are, and text as UTF-8. Raises `TypeError` for anything else.

    Text that `key_text` has made of any bytes becomes those bytes.
    """
    if isinstance(value, str):
        return value.encode("utf-8", "surrogateescape")
    if isinstance(value, bytes):
        return value
    raise TypeError(f"expected bytes or str, not {type(value).__name__}")


def key_text(key: bytes) -> str:
    """Return a key as text. Bytes that are not UTF-8 become lone surrogates, as in the names of files."""
    return key.decode("utf-8", "surrogateescape")


def as_name(name: bytes | str) -> str:
    """Return a name as a plain `str`. In an f-string, a member of an `Enum` of `str` would give another key."""
    return key_text(as_bytes(name))


def as_text(value: str | bytes) -> str:
    """Return text as it is, and bytes as UTF-8. Raises `TypeError` for None, which would become an empty password."""
    if isinstance(value, bytes):
        return value.decode()
    if not isinstance(value, str):
        raise TypeError(f"expected str, not {type(value).__name__}")
    return value


def checked_int(name: str, value: int) -> int:
    """Return an argument. Raise `TypeError` with its name unless it is an integer."""
    if not isinstance(value, int):
        raise TypeError(f"{name} is {value!r}: expected an integer")
    return value


def checked_limit(name: str, value: int | None) -> int:
    """Return a number of things, the largest one for None. Raise `ConfigurationError` if it is below 1."""
    if value is None:
        return sys.maxsize
    if checked_int(name, value) < 1:
        raise ConfigurationError(f"{name} is {value}: expected 1 or more")
    return value


def checked_number(name: str, value: float) -> float:
    """Return an argument. Raise `TypeError` with its name unless it is a number, `ConfigurationError` for NaN."""
    if not isinstance(value, int | float):
        raise TypeError(f"{name} is {value!r}: expected a number")
    if math.isnan(value):
        raise ConfigurationError(f"{name} is {value}: expected a number")
    return value


def checked_wait(seconds: float | None) -> float | None:
    """Return `wait_seconds`. None means no limit, and a negative number is a deadline that has passed."""
    return None if seconds is None else checked_number("wait_seconds", seconds)


def is_met(result: object) -> bool:
    """Return whether the result of a condition is true. Raise `TypeError` for a lazy one, which is always true."""
    if isawaitable(result) or isgenerator(result) or isasyncgen(result):
        if iscoroutine(result):
            result.close()
        raise TypeError(
            f"the condition has returned a {type(result).__name__}: it must return its result synchronously"
        )
    return bool(result)


def checked_seconds(name: str, seconds: float) -> float:
    """Return a time span. Raise `TypeError` unless it is a number, `ConfigurationError` unless finite and above 0."""
    if not (math.isfinite(checked_number(name, seconds)) and seconds > 0):
        raise ConfigurationError(f"{name} is {seconds}: expected a number of seconds above 0")
    return seconds
