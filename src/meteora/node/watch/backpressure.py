"""Lets watches that are behind catch up under heavy writes: the writes of clients wait for them, for a bounded share.

Writes wait only for a stream whose client takes its pages promptly, and which hardly gains on them. They wait for at
most half of the time. Raft's messages, keepalives, the expiry of leases and reads never wait.
"""

import asyncio
from collections.abc import Callable, Iterable
from typing import Final, NamedTuple

PROMPT_SECONDS: Final = 0.25
"""Seconds in which a client takes a page of history, unless it is slow."""

HOLD_SECONDS: Final = 0.05
"""Seconds for which writes wait at a time. After that they go on for as long as they have waited."""

GAP_SECONDS: Final = 0.005
"""Seconds for which they go on waiting after a page: enough to send it, if the client has room for it."""


class LastPage(NamedTuple):
    """The last page of a stream that is still behind."""

    at: float
    latest_revision: int
    sent_revisions: int


class WatchBackpressure:
    """Decides whether writes wait. Times are the event loop's, in seconds."""

    def __init__(self, wake: Callable[[], object]) -> None:
        """`wake` is called when the writes may go on."""
        self.holds_writes = False
        self._wake = wake
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self._held_at = self._free_until = 0.0

    def begin_page(self, last_pages: Iterable[LastPage | None], revision: int) -> None:
        """Note that a page is read for streams with these last pages. `revision` is the latest one."""
        now = self._loop.time()
        if not self.holds_writes and now >= self._free_until:
            prompt = [page for page in last_pages if page is not None and now - page.at < PROMPT_SECONDS]
            self.holds_writes = any(2 * (revision - page.latest_revision) > page.sent_revisions for page in prompt)
            self._held_at = now
        self._release_in(HOLD_SECONDS)

    def end_page(self, *, is_behind: bool) -> None:
        """Note that the page is sent, and whether any of its streams is still behind."""
        self._release_in(GAP_SECONDS if is_behind else 0)

    def _release_in(self, seconds: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        if self.holds_writes:
            self._timer = self._loop.call_at(
                min(self._loop.time() + seconds, self._held_at + HOLD_SECONDS), self._release
            )

    def _release(self) -> None:
        self.holds_writes, self._free_until = False, 2 * self._loop.time() - self._held_at
        self._wake()
