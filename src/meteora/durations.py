"""Durations such as `90s`, `1h30m` and `1.5h`. The syntax is like Go's, without a sign but with days and weeks."""

import math
import re
from typing import Final

_UNIT_SECONDS: Final = {
    "ns": 1e-9,
    "us": 1e-6,
    "\N{MICRO SIGN}s": 1e-6,
    "\N{GREEK SMALL LETTER MU}s": 1e-6,
    "ms": 1e-3,
    "s": 1,
    "m": 60,
    "h": 3_600,
    "d": 86_400,
    "w": 604_800,
}

_PART: Final = re.compile(rf"([0-9]+(?:\.[0-9]*)?|\.[0-9]+) ?({'|'.join(_UNIT_SECONDS)}) ?")


def parse_duration(text: str) -> float:
    """Parse a duration into seconds. A unit is required except for `0`. Raise `ValueError` if it is invalid."""
    if text.strip() == "0":
        return 0.0
    if re.fullmatch(f"(?:{_PART.pattern})+", text.strip()):
        seconds = sum(float(number) * _UNIT_SECONDS[unit] for number, unit in _PART.findall(text))
        if math.isfinite(seconds):
            return seconds
    raise ValueError(f"{text!r} is not a duration: expected a number with a unit, as in 90s, 15m, 1h30m or 7d")


def transfer_seconds(size_bytes: int) -> float:
    """Return the transfer time at 1 Mbit/s. Callers use it to extend timeouts for large transfers."""
    return size_bytes * 8 / 1_000_000
