"""The claim file, which identifies a timeline's writer and carries the running time from one writer to the next.

An archive's *running time* starts at the wall-clock time. It then advances by a monotonic clock, and only while an
archiver runs. Retention checks it too, to guard against a wrong wall clock.
"""

import secrets
import time
from contextlib import suppress
from typing import Final, NamedTuple

RENEW_SECONDS: Final = 60.0
"""Seconds between claim renewals, which show standbys that the writer is alive while the cluster is idle."""

UNKNOWN_KEEP_MS: Final = 14 * 86_400_000
"""Retention period assumed for a claim that omits it: the default of release 0.5.0."""


def now_ms() -> int:
    """Return this host's wall-clock time in Unix milliseconds."""
    return time.time_ns() // 1_000_000


class Claim(NamedTuple):
    """A writer's identity, clocks and retention period at its last renewal. The defaults mean no claim."""

    copy: bytes = b""
    unix_ms: int = 0
    running_ms: int = 0
    keep_ms: int = UNKNOWN_KEEP_MS

    def encode(self) -> bytes:
        """Return the content of the file."""
        return b"%s %d %d %d\n" % self


def decode_claim(content: bytes) -> Claim:
    """Parse a claim file. Return an empty claim if it is malformed."""
    with suppress(ValueError):
        copy, unix_ms, *later = content.split()
        return Claim(copy, int(unix_ms), *map(int, later[:2] or [unix_ms]))
    return Claim()


class Claimant:
    """The identity and running time that this process writes into its claims."""

    def __init__(self, keep_ms: int) -> None:
        self.copy = secrets.token_hex(8).encode()
        self._keep_ms = keep_ms
        self._clock_offset_ns: int | None = None
        """Offset of the running time from the monotonic clock."""

    def resume(self, running_ms: int) -> None:
        """Resume from the archive's latest running time, unless this process is ahead. Pass 0 for a new archive."""
        if self._clock_offset_ns is None or running_ms * 1_000_000 > self.running_ns():
            self._clock_offset_ns = (running_ms or now_ms()) * 1_000_000 - time.monotonic_ns()

    def running_ns(self) -> int:
        """Return the running time. Call `resume` first."""
        assert self._clock_offset_ns is not None
        return time.monotonic_ns() + self._clock_offset_ns

    def claim(self) -> Claim:
        """Return a claim stamped with the current time."""
        return Claim(self.copy, now_ms(), self.running_ns() // 1_000_000, self._keep_ms)
