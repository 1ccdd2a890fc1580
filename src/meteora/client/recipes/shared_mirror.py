"""The mirror behind shared state, which produces the snapshots that functions run on."""

from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

from meteora.client.aio.calls import AsyncCalls
from meteora.client.core.prefixes import Prefix
from meteora.client.entries import Change, Entry
from meteora.client.recipes.blocks import warn_after_block
from meteora.client.recipes.internal_keys import TURNS_FOLDER, is_turn
from meteora.client.recipes.mirror import Follower
from meteora.client.recipes.mirror_state import MirrorState
from meteora.client.recipes.settings import Settings
from meteora.client.recipes.shared_state import Snapshot, is_value
from meteora.client.recipes.shared_turns import CYCLE_SECONDS, Turns
from meteora.client.recipes.watch import watching
from meteora.errors import RequestError

_EMPTY: Final = Snapshot(MirrorState(), frozenset(), 0, 0)


class SharedMirror(Follower):
    """The mirror behind shared state. It also tracks the keys that queue contending writers."""

    def __init__(
        self, calls: AsyncCalls, prefix: Prefix, settings: Settings, turns: Turns, on_free: Callable[[], object]
    ) -> None:
        """Create a mirror that calls `on_free` when it fails, or when the writer queue lets this process commit."""
        super().__init__(calls, prefix, settings)
        self._turns = turns
        self._on_free = on_free
        self._places: set[str] = set()
        """The writer queue's keys in the last snapshot, plus any that have changed since."""
        self._before_turns: set[str] = set()
        """The keys that sort before `TURNS_FOLDER` and may have changed since the last snapshot."""
        self._in_folders: set[str] = set()
        """The keys with a slash that may have changed since the last snapshot. Internal keys all contain a slash."""
        self._snapshot = _EMPTY
        self._ahead: Snapshot | None = None
        self._counted = _EMPTY
        """The baseline for the incremental key counts: the last snapshot, or an empty one during a listing."""
        self.changed_at = 0.0
        """The time at which the mirror last produced a snapshot, on `AsyncCalls.clock`."""

    @property
    def snapshot(self) -> Snapshot:
        """The latest snapshot. Raises the `RequestError` that stopped the mirror, if any."""
        if self._error is not None:
            raise self._error
        return self._snapshot

    @property
    def latest(self) -> Snapshot:
        """The snapshot for application reads, which includes the writes of successful `run` calls. Thread-safe."""
        if self._has_ended:
            warn_after_block("shared state")
        ahead = self._ahead
        return self.snapshot if ahead is None else ahead

    @property
    def settings(self) -> Any:
        """The last valid result of `parse`."""
        _ = self.latest
        return self._read_settings()

    def show_ahead(self, snapshot: Snapshot | None) -> None:
        """Serve reads from `snapshot`, which includes a commit that the watch has not delivered. None resets this."""
        self._ahead = snapshot
        self._update_settings()

    def _update_settings(self) -> None:
        self._parser.offer((self._snapshot if self._ahead is None else self._ahead).stored)

    async def _load(self) -> None:
        self._counted = _EMPTY
        try:
            await super()._load()
        finally:
            self._counted = self._snapshot

    def _named(self, change: Change, _: set[str], /) -> tuple[str, Entry | None]:
        """Return a changed key's name and entry. Keep internal keys, because whole-prefix comparisons count them."""
        name = self._prefix.name(change.key)
        if "/" in name:
            self._in_folders.add(name)
            if is_turn(name):
                self._places.add(name)
        if name < TURNS_FOLDER:
            self._before_turns.add(name)
        return name, change.entry

    def _show(self, entries: MirrorState, revision: int) -> None:
        self._places = {name for name in self._places if name in entries}
        before, counted = self._snapshot, self._counted
        added = sum((name in entries) - (name in counted.entries) for name in self._before_turns)
        hidden = sum(_is_hidden(name, entries) - _is_hidden(name, counted.entries) for name in self._in_folders)
        self._before_turns.clear()
        self._in_folders.clear()
        self._snapshot = self._counted = Snapshot(
            entries, frozenset(self._places), counted.count_before_turns + added, counted.hidden + hidden
        )
        super()._show(entries, revision)
        self.changed_at = self._calls.clock()
        if before.turns and not self._turns.is_blocked(self._snapshot):
            self._on_free()

    def _wake(self) -> None:
        super()._wake()
        if self._error is not None:
            self._on_free()

    async def _rest(self) -> None:
        """Pause the watch while `Turns.key_to_await` allows it, to reduce wakeups. Do nothing against etcd."""
        if self._calls.routes.etcd_id:
            return  # etcd takes up to 0.1 s to start a watch at a past revision.
        if (key := self._turns.key_to_await(self._snapshot)) is not None:
            self._changes.close()
            with suppress(RequestError):
                async with watching(self._calls, key, after=self._revision, wait_seconds=CYCLE_SECONDS) as changes:
                    await changes.receive()


def _is_hidden(name: str, entries: MirrorState) -> bool:
    entry = entries.get(name)
    return entry is not None and not is_value(name, entry)
