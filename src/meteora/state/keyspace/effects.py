"""Results of the keyspace's commands, if their caller needs more than the revision."""

from enum import IntEnum
from typing import NamedTuple


class Refusal(IntEnum):
    """Why a transaction changed nothing."""

    NO_LEASE = 1
    """A put names a lease that does not exist."""
    NO_KEY = 2
    """A put keeps the value or the lease of a key that does not exist."""
    COMPACTED = 3
    """A read asks for a revision that is gone."""
    FUTURE = 4
    """A read asks for a revision that does not exist yet."""
    LEASE_EXISTS = 5
    """A lease is granted under the id of another one."""
    OTHER_TERM = 6
    """A leader's command about leases is in an entry of another leader."""
    NO_KEY_NOR_LEASE = 7
    """Both `NO_KEY` and `NO_LEASE`, for the same put."""
    OTHER_REVISION = 8
    """The copied data of another store do not continue at this keyspace's revision."""
    TOO_COSTLY = 9
    """A transaction exceeds a limit of `meteora.state.keyspace.compares`."""


class Effect(NamedTuple):
    """The result of a transaction, or of the end of a lease."""

    revision: int
    """The one that it made, or the one that it found if it changed nothing."""
    branches: tuple[bool, ...]
    """Whether each transaction that took place took its `success`: the whole one, then those within it, in order."""
    changes: int
    """Keys that were changed."""
    changes_before: tuple[int, ...]
    """How many of them came before each operation that took place."""
