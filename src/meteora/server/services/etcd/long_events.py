"""Limits the memory of large events that watch streams have dequeued but not yet sent.

A port's own limits don't count fragments that are not yet written, or responses that wait for conversion to JSON.
"""

from typing import Final

from meteora.node.watch.stream import Events
from meteora.rpc.host import Call, HeldBytes
from meteora.rpc.wire.status import CallFailed, StatusCode
from meteora.state.keyspace.events import MAX_REVISION_BYTES

MAX_BYTES: Final = 2 * MAX_REVISION_BYTES
"""Bytes of large events across all streams above which calls are aborted. Shared responses count once."""


class _Senders:
    """The calls that send the same events. `HeldBytes` counts and evicts them together."""

    def __init__(self) -> None:
        self.owner = object()
        self.calls: list[Call] = []

    def evict(self) -> None:
        reason = f"large events waiting to be sent to clients exceed {MAX_BYTES} bytes: watch again"
        while self.calls:
            self.calls.pop().interrupt(CallFailed(StatusCode.UNAVAILABLE, reason))


class LargeEvents:
    """The large events that one node is sending."""

    def __init__(self) -> None:
        self._held = HeldBytes(MAX_BYTES)
        self._senders: dict[int, _Senders] = {}
        """Senders by the `id()` of their shared responses."""

    def begin(self, events: Events, call: Call) -> None:
        """Count events against the limit until `end`. Over the limit, this or other calls fail with `UNAVAILABLE`."""
        senders = self._senders.setdefault(id(events.responses), _Senders())
        senders.calls.append(call)
        if len(senders.calls) == 1:
            self._held.hold(senders, events.size_bytes)

    def end(self, events: Events, call: Call) -> None:
        """Note that a call has sent the events, or has ended."""
        senders = self._senders.get(id(events.responses))
        if senders is None:
            return
        if call in senders.calls:
            senders.calls.remove(call)
        if not senders.calls:
            self._held.drop(senders)
            del self._senders[id(events.responses)]
