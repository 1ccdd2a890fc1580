"""The `grpc-timeout` header, which specifies how long the client will wait."""

from typing import TYPE_CHECKING, Final

from meteora.rpc.wire.status import CallFailed, StatusCode

if TYPE_CHECKING:
    from mypy_extensions import i64

FROM_ARRIVAL: Final = b"meteora-timeout-from-arrival"
"""Header that makes a unary request's timeout start only once the request has fully arrived."""

_MAX_DIGITS: Final = 8
_ZERO: Final = 0x30
_UNIT_SECONDS: Final = dict(zip(b"HMSmun", (3600.0, 60.0, 1.0, 1e-3, 1e-6, 1e-9), strict=True))


def parse_timeout_seconds(value: bytes) -> float:
    """Parse a timeout into seconds. Raise `CallFailed` if it is malformed, rather than drop the deadline."""
    last = len(value) - 1
    number: i64 = 0
    unit_seconds = _UNIT_SECONDS.get(value[last]) if 0 < last <= _MAX_DIGITS else None
    if unit_seconds is None:
        raise _malformed()
    for at in range(last):
        digit: i64 = value[at] - _ZERO
        if not 0 <= digit <= 9:
            raise _malformed()
        number = 10 * number + digit
    return float(number) * unit_seconds


def _malformed() -> CallFailed:
    return CallFailed(StatusCode.INTERNAL, "Error parsing 'grpc-timeout' metadata: invalid value")


def expiry() -> CallFailed:
    """Return the error of a call whose deadline has passed."""
    return CallFailed(StatusCode.DEADLINE_EXCEEDED, "Deadline Exceeded")


def format_timeout(seconds: float) -> bytes:
    """Format a timeout in milliseconds, or in seconds if that would exceed eight digits (about a day)."""
    milliseconds = max(0, round(seconds * 1000))
    return b"%dm" % milliseconds if milliseconds < 10**8 else b"%dS" % min(milliseconds // 1000, 10**8 - 1)
