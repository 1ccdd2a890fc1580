"""The file that names the writer of a line, and the running time that one writer hands on to the next.

The *running time* of an archive begins as a wall clock's. It then counts only while an archiver runs, by a monotonic
clock. So no wall clock alone can make a file old.
"""

import secrets
import time
from contextlib import suppress
from typing import Final, NamedTuple

RENEW_SECONDS: Final = 60.0
"""Seconds between renewals of the claim. They show other copies that the writer of an idle cluster is alive."""

UNKNOWN_KEEP_MS: Final = 14 * 86_400_000
"""The kept time of a claim that does not state it: the default of release 0.5.0."""


def now_ms() -> int:
    """Return this host's time."""
    return time.time_ns() // 1_000_000


class Claim(NamedTuple):
    """A writer at its last renewal. A line without a claim has the defaults."""

    copy: bytes = b""
    unix_ms: int = 0
    running_ms: int = 0
    keep_ms: int = UNKNOWN_KEEP_MS

    def encode(self) -> bytes:
        """Return the content of the file."""
        return b"%s %d %d %d\n" % self


def decode_claim(content: bytes) -> Claim:
    """Return the claim in a file. A damaged one is nobody's."""
    with suppress(ValueError):
        copy, unix_ms, *later = content.split()
        return Claim(copy, int(unix_ms), *map(int, later[:2] or [unix_ms]))
    return Claim()


class Claimant:
    """This process, as its claims describe it."""

    def __init__(self, keep_ms: int) -> None:
        self.copy = secrets.token_hex(8).encode()
        self._keep_ms = keep_ms
        self._lead_ns: int | None = None
        """The running time less the monotonic clock."""

    def resume(self, running_ms: int) -> None:
        """Go on from the latest running time in the archive, unless this process is ahead; 0 for a new archive."""
        if self._lead_ns is None or running_ms * 1_000_000 > self.running_ns():
            self._lead_ns = (running_ms or now_ms()) * 1_000_000 - time.monotonic_ns()

    def running_ns(self) -> int:
        """Return the running time. Call `resume` first."""
        assert self._lead_ns is not None
        return time.monotonic_ns() + self._lead_ns

    def claim(self) -> Claim:
        """Return a claim of this moment."""
        return Claim(self.copy, now_ms(), self.running_ns() // 1_000_000, self._keep_ms)
