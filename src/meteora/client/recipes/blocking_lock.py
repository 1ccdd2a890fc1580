"""The leases and locks that the blocking client holds."""

import threading
from collections.abc import Callable

from meteora.client._generated.calls import Calls
from meteora.client._generated.fence import FencedWriter
from meteora.client.core.processes import OwnerProcess
from meteora.client.recipes.lease import AsyncLease, HeldLease
from meteora.client.recipes.lock import AsyncLock


def warn_while_open(value: object, is_open: Callable[[], bool]) -> None:
    """Log periodic warnings if a thread stays in its `with` block after losing the lease, lock or job `value`."""
    lease = value.lease if isinstance(value, AsyncLock) else value
    if isinstance(lease, HeldLease) and is_open():
        lease.warn_while(is_open)


class Lease:
    """A lease. If this process stops renewing it, it expires and its keys are deleted."""

    def __init__(self, lease: AsyncLease, lost: threading.Event | None = None) -> None:
        self.lease_id = lease.lease_id
        """The lease's id in the cluster."""
        self.ttl_seconds = lease.ttl_seconds
        """Seconds from the last renewal until the lease expires."""
        self._home = OwnerProcess()
        self._lost = lost or threading.Event()
        self._lease = lease

    @property
    def lost(self) -> threading.Event:
        """An event that is set once the client detects a loss or releases the lease.

        The application must check it, because the client can't interrupt a thread.
        """
        if self._home.is_here:
            return self._lost
        lost = threading.Event()
        lost.set()
        return lost

    @property
    def seconds_left(self) -> float:
        """Seconds for which the lease is guaranteed not to expire, or 0 once it is lost."""
        return self._lease.seconds_left

    def check(self) -> None:
        """Raise `LeaseLost` (`LockLost` for a lock) if `seconds_left` is 0. Call this just before external work."""
        self._lease.check()


class Lock(FencedWriter, Lease):
    """A held lock. Writes through it are applied only while it is held.

    `fence` is the fencing token. For an exclusive lock it increases with each holder, so external resources can reject
    a former holder.
    """

    def __init__(self, calls: Calls, lock: AsyncLock, lost: threading.Event | None = None) -> None:
        FencedWriter.__init__(self, calls, lock.name, lock.lease_id, lock.fence, lock.key)
        Lease.__init__(self, lock.lease, lost)
        self.lease = Lease(lock.lease, self._lost)
        """The lease that the lock is attached to."""


class AcquiredLock(Lock):
    """A lock returned by `acquire`, which must be released explicitly."""

    def __init__(self, lock: Lock, release: Callable[[], None]) -> None:
        vars(self).update(vars(lock))
        self._release = release
        assert isinstance(self._lease, HeldLease)
        self._lease.is_acquired_by_thread = True

    def release(self) -> None:
        """Release the lock from any thread. Raises `LockLost` if it was lost, `RuntimeError` if already released."""
        self._release()
