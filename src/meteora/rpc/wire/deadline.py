"""The header `grpc-timeout`: the time for which the client waits."""

from typing import Final

from meteora.rpc.wire.status import CallFailed, StatusCode

_MAX_DIGITS: Final = 8
_UNIT_SECONDS: Final = {b"H": 3600.0, b"M": 60.0, b"S": 1.0, b"m": 1e-3, b"u": 1e-6, b"n": 1e-9}


def parse_timeout_seconds(value: bytes) -> float:
    """Return the time-out in seconds. Raise `CallFailed` if it is malformed, so that no call lacks its deadline."""
    digits, unit_seconds = value[:-1], _UNIT_SECONDS.get(value[-1:])
    if unit_seconds is None or len(digits) > _MAX_DIGITS or not digits.isdigit():
        raise CallFailed(StatusCode.INTERNAL, "Error parsing 'grpc-timeout' metadata: invalid value")
    return int(digits) * unit_seconds


def expiry() -> CallFailed:
    """Return the error of a call whose deadline has passed."""
    return CallFailed(StatusCode.DEADLINE_EXCEEDED, "Deadline Exceeded")


def format_timeout(seconds: float) -> bytes:
    """Return the header's value: in milliseconds if they fit into its eight digits, that is, for up to a day."""
    milliseconds = max(0, round(seconds * 1000))
    return b"%dm" % milliseconds if milliseconds < 10**8 else b"%dS" % min(milliseconds // 1000, 10**8 - 1)
