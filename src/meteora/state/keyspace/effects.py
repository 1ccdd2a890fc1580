"""Results of keyspace commands, for callers that need more than the revision."""

from enum import IntEnum
from typing import NamedTuple


class Refusal(IntEnum):
    """The reason why a command was rejected."""

    NO_LEASE = 1
    """A command refers to a lease that does not exist."""
    NO_KEY = 2
    """A put keeps the value or the lease of a key that does not exist."""
    COMPACTED = 3
    """A read or a compaction requests a revision that is already compacted."""
    FUTURE = 4
    """A read or a compaction requests a future revision."""
    LEASE_EXISTS = 5
    """A grant uses the id of an existing lease."""
    OTHER_TERM = 6
    """A lease expiry or TTL checkpoint was appended in a different term than the leader created it in."""
    NO_KEY_NOR_LEASE = 7
    """Both `NO_KEY` and `NO_LEASE`, for the same put."""
    OTHER_REVISION = 8
    """Data copied from another store does not continue from this keyspace's revision."""
    TOO_COSTLY = 9
    """A transaction exceeds a limit of `meteora.state.keyspace.compares`."""


class Effect(NamedTuple):
    """The result of a transaction, or of removing a lease with its keys."""

    revision: int
    """The new revision, or the current revision if nothing changed."""
    branches: tuple[bool, ...]
    """Whether each executed transaction took its `success` branch: the outermost first, then nested ones in order."""
    changes: int
    """Number of changed keys."""
    changes_before: tuple[int, ...]
    """Number of changes made before each executed operation."""
