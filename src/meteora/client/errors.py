"""Errors that only clients raise, beside those of `meteora.errors`.

RequestError
├── NotSupported    the cluster has no revisions: nothing was done
├── Conflict        a condition does not hold: nothing was done
├── HistoryGone     the changes since a revision were compacted
├── LeaseLost       a lease has ended, or may have: nothing more may be done under it
│   └── LockLost    a lock is lost, or may be: another holder may have it
└── LockBusy        a lock was not free in time
"""

from collections.abc import Mapping
from typing import TYPE_CHECKING

from meteora.errors import RequestError

if TYPE_CHECKING:
    from meteora.client.entries import Entry


class NotSupported(RequestError):
    """The cluster has no revisions. Nothing was done; the message names a node that prevents them."""


class Conflict(RequestError):
    """A condition does not hold. Nothing was done."""

    def __init__(self, found: "Mapping[str, Entry | None]") -> None:
        places = (f"{key} is {'absent' if at is None else f'at revision {at.revision}'}" for key, at in found.items())
        super().__init__(f"nothing was done, because {'; '.join(places)}")
        self.found = found
        """The current entries of all keys with conditions. None: there is no such key."""

    def __reduce__(self) -> tuple[object, ...]:
        # By default, a copy would get the message as `found`.
        return type(self), (self.found,), vars(self)


class HistoryGone(RequestError):
    """The changes since a revision were compacted, so some are lost. Read the keys again."""


class LeaseLost(RequestError):
    """A lease has ended, or may have. Nothing more may be done under it."""

    def __init__(self, message: str, lease_id: int = 0) -> None:
        super().__init__(message)
        self.lease_id = lease_id
        """The lease that was lost; 0 if the cluster has rejected a write without naming it."""


class LockLost(LeaseLost):
    """A lock is lost, or may be. Another holder may have it."""


class LockBusy(RequestError):
    """A lock was not free within `wait_seconds`."""
