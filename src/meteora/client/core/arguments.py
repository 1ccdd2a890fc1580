"""Argument validation and conversion."""

import math
import sys
from inspect import isasyncgen, isawaitable, iscoroutine, isgenerator

from meteora.errors import ConfigurationError


def as_bytes(value: bytes | str) -> bytes:
    """Return bytes unchanged, and encode a string as UTF-8. Raise `TypeError` for other types.

    This is the inverse of `key_text`, even for bytes that are not valid UTF-8.
    """
    if isinstance(value, str):
        return value.encode("utf-8", "surrogateescape")
    if isinstance(value, bytes):
        return value
    raise TypeError(f"expected bytes or str, not {type(value).__name__}")


def key_text(key: bytes) -> str:
    """Decode a key. Invalid UTF-8 bytes become lone surrogates, as in file names."""
    return key.decode("utf-8", "surrogateescape")


def as_name(name: bytes | str) -> str:
    """Return a name as a plain `str`. An f-string would format a `str` enum member as its name, not its value."""
    return key_text(as_bytes(name))


def as_text(value: str | bytes) -> str:
    """Return a string, decoding bytes as UTF-8. Raise `TypeError` otherwise: None would be an empty password."""
    if isinstance(value, bytes):
        return value.decode()
    if not isinstance(value, str):
        raise TypeError(f"expected str, not {type(value).__name__}")
    return value


def checked_int(name: str, value: int) -> int:
    """Return `value`. Raise `TypeError` if it is not an integer."""
    if not isinstance(value, int):
        raise TypeError(f"{name} is {value!r}: expected an integer")
    return value


def checked_limit(name: str, value: int | None) -> int:
    """Return a limit, or `sys.maxsize` for None. Raise `ConfigurationError` if it is below 1."""
    if value is None:
        return sys.maxsize
    if checked_int(name, value) < 1:
        raise ConfigurationError(f"{name} is {value}: expected 1 or more")
    return value


def checked_number(name: str, value: float) -> float:
    """Return `value`. Raise `TypeError` unless it is an int or float, and `ConfigurationError` for NaN."""
    if not isinstance(value, int | float):
        raise TypeError(f"{name} is {value!r}: expected a number")
    if math.isnan(value):
        raise ConfigurationError(f"{name} is {value}: expected a number")
    return value


def checked_wait(seconds: float | None) -> float | None:
    """Validate and return `wait_seconds`. None means no timeout; a negative value means it has already expired."""
    return None if seconds is None else checked_number("wait_seconds", seconds)


def is_met(result: object) -> bool:
    """Return a predicate's result as a bool. Raise `TypeError` for an awaitable or generator (always truthy)."""
    if isawaitable(result) or isgenerator(result) or isasyncgen(result):
        if iscoroutine(result):
            result.close()
        raise TypeError(f"the condition returned a {type(result).__name__}: it must return its result synchronously")
    return bool(result)


def checked_seconds(name: str, seconds: float) -> float:
    """Return a duration. Raise `TypeError` for a non-number, and `ConfigurationError` unless finite and positive."""
    if not (math.isfinite(checked_number(name, seconds)) and seconds > 0):
        raise ConfigurationError(f"{name} is {seconds}: expected a number of seconds above 0")
    return seconds
