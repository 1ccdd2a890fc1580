"""A node's recent notable events, such as elections and membership changes, for its status page.

They are kept in memory, so that the page need not read the log. They contain no keys, values or client details.
"""

import time
from collections import deque
from dataclasses import dataclass
from typing import Final

MAX_EVENTS: Final = 100
"""Maximum events kept in memory."""


@dataclass(frozen=True, slots=True)
class Event:
    """One event."""

    at: float
    """Seconds since 1970 by this machine's clock."""
    text: str


class RecentEvents:
    """The newest `MAX_EVENTS`, oldest first."""

    def __init__(self) -> None:
        self._events: deque[Event] = deque(maxlen=MAX_EVENTS)

    def note(self, text: str) -> None:
        """Add an event that has just happened."""
        self._events.append(Event(time.time(), text))

    def newest_first(self) -> list[Event]:
        """Return all events in memory."""
        return list(reversed(self._events))
