"""The position of a snapshot in the log.

The core never sees the state itself: the node makes, sends and installs it. The core knows only the state's index and
term, and the members there.
"""

from typing import NamedTuple

from meteora.raft.membership import Configuration


class Snapshot(NamedTuple):
    """The metadata of the state after all entries up to `index`, all of them committed."""

    index: int  # type: ignore[assignment]  # shadows tuple.index, which is unused here
    term: int
    """Term of the entry at `index`."""
    configuration: Configuration
    """Applied configuration at `index`."""
