"""Watch backpressure: briefly delays client writes so that lagging watches can catch up.

A hold starts only for a stream whose client reads promptly but is barely catching up. Writes are held for up to about
half of the time. Replication, keepalives, lease expiry and reads are not held.
"""

import asyncio
from collections.abc import Callable, Iterable
from typing import Final, NamedTuple

PROMPT_SECONDS: Final = 0.25
"""Seconds within which a client must consume a history page to count as prompt."""

HOLD_SECONDS: Final = 0.05
"""Timeout in seconds for holding writes. They then run freely for at least as long as they were held."""

GAP_SECONDS: Final = 0.005
"""Seconds to keep holding writes after a page, within `HOLD_SECONDS`, so that the page can be sent."""


class LastPage(NamedTuple):
    """Statistics of the last history page read for a stream that is still behind."""

    at: float
    latest_revision: int
    sent_revisions: int


class WatchBackpressure:
    """The policy that holds writes for lagging watches. Times are event loop times in seconds."""

    def __init__(self, wake: Callable[[], object]) -> None:
        """Call `wake` whenever held writes may resume."""
        self.holds_writes = False
        self._wake = wake
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self._held_at = self._free_until = 0.0

    def begin_page(self, last_pages: Iterable[LastPage | None], revision: int) -> None:
        """Decide whether to hold writes while a page is read, given the last pages and the latest revision."""
        now = self._loop.time()
        if not self.holds_writes and now >= self._free_until:
            prompt = [page for page in last_pages if page is not None and now - page.at < PROMPT_SECONDS]
            self.holds_writes = any(2 * (revision - page.latest_revision) > page.sent_revisions for page in prompt)
            self._held_at = now
        self._release_in(HOLD_SECONDS)

    def end_page(self, *, is_behind: bool) -> None:
        """Schedule the release of held writes after a page. `is_behind` is whether any of its streams lags."""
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
