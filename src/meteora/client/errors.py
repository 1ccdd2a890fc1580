"""Client-only errors, in addition to those in `meteora.errors`.

RequestError
├── NotSupported    the request requires Meteora, or a newer release: it had no effect
├── Conflict        a condition does not hold: the request had no effect
├── UndoConflict    an undo would overwrite other changes: it had no effect
├── LeaseLost       a lease has expired, or may have: work that depends on it must stop
│   └── LockLost    a lock is lost, or may be: another client may hold it
└── LockBusy        a lock could not be acquired in time

A `LeaseLost` that aborts a `with` block is also an `OutcomeUnknown` if the block raised `OutcomeUnknown`, or if a
fenced write in it was cancelled.
"""

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Final

from meteora.errors import HistoryGone as HistoryGone  # noqa: PLC0414  programs import it from here, too
from meteora.errors import NoRoom, NotApplied, OutcomeUnknown, RequestError
from meteora.escapes import readable_key

if TYPE_CHECKING:
    from meteora.client.entries import Entry

NAMED_KEYS: Final = 20
"""Maximum number of keys listed in an `UndoConflict` message."""


class NotSupported(RequestError):
    """The cluster runs etcd or an older Meteora release, and lacks a feature. The request had no effect."""


class NoRoomInWrite(NoRoom, OutcomeUnknown):
    """An etcd cluster is out of space, and the write may have been applied.

    etcd applies the write that exceeds its quota, but returns the same error as for the later writes that it rejects.
    """


class TooSlow(NotApplied):
    """An attempt timed out while responses were still arriving. Request less data, or increase the timeout."""


class Conflict(RequestError):
    """A condition does not hold. The request had no effect."""

    def __init__(self, found: "Mapping[str, Entry | None]") -> None:
        places = (
            f"{readable_key(key)} is {'absent' if at is None else f'at revision {at.revision}'}"
            for key, at in found.items()
        )
        super().__init__(f"nothing was done, because {'; '.join(places)}")
        self.found = found
        """The current entry of each key in the conditions; None for a key that does not exist."""

    def __reduce__(self) -> tuple[object, ...]:
        # By default, a copy would get the message as `found`.
        return type(self), (self.found,), vars(self)


class UndoConflict(RequestError):
    """An undo would overwrite changes that are not part of its plan. The undo had no effect."""

    def __init__(self, keys: Sequence[str], revision: int) -> None:
        super().__init__(keys, revision)
        self.keys = tuple(keys)
        """The keys that were changed."""
        self.revision = revision
        """The revision after which the keys were changed."""

    def __str__(self) -> str:
        names = ", ".join(map(repr, self.keys[:NAMED_KEYS]))
        more = f" and {len(self.keys) - NAMED_KEYS} more" if len(self.keys) > NAMED_KEYS else ""
        return f"nothing was done, because these keys were changed after revision {self.revision}: {names}{more}"


class LeaseLost(RequestError):
    """A lease is lost, or may be, through expiry or revocation. Work that depends on it must stop."""

    def __init__(self, message: str, lease_id: int = 0) -> None:
        super().__init__(message)
        self.lease_id = lease_id
        """The id of the lost lease; 0 if the error does not identify the lease."""


class LockLost(LeaseLost):
    """A lock is lost, or may be. Another client may hold it."""


class LeaseLostInWrite(LeaseLost, OutcomeUnknown):
    """A lease is lost, and the outcome of a write in its `with` block is unknown."""


class LockLostInWrite(LockLost, LeaseLostInWrite):
    """A lock is lost, and the outcome of a write in its `with` block is unknown."""


def with_unknown(lost: LeaseLost, unknown: OutcomeUnknown) -> LeaseLostInWrite:
    """Combine both errors into one that a handler for either type catches."""
    kind = LockLostInWrite if isinstance(lost, LockLost) else LeaseLostInWrite
    return kind(f"{lost}. Also, {unknown}", lost.lease_id)


class LockBusy(RequestError):
    """A lock could not be acquired in time, or the calling task or thread already holds it."""
