"""The leases that keys with a time to live share. No I/O.

A lease lasts a little longer than its keys need, and takes further keys until that reserve is half used.

Rules:

- A key never expires early: the client counts a lease's time from when it *sent* the request for it.
- A lease belongs to one client in one process, has a bounded number of keys, and is never renewed.
- Only keys with nearly the same time share a lease, because etcd starts each lease again after an election.
"""

from itertools import count
from math import ceil
from typing import Final

from meteora.client.core.processes import PerProcess
from meteora.pb.etcd import rpc_pb2

MAX_KEYS: Final = 1_000
"""Puts that share a lease. Other writes wait while a node deletes more keys, and with auth each put checks them all."""

STEPS: Final = 32
"""Times to live are rounded up in steps: whole seconds, or between a 32nd and a 64th of the time if that is more."""


def _step_seconds(ttl_seconds: float) -> int:
    return 1 << max(int(ttl_seconds / STEPS).bit_length() - 1, 0)


def grant_request(seconds: int) -> rpc_pb2.LeaseGrantRequest:
    """Return the request for a lease. A time that its field can't hold becomes one that the node refuses."""
    return rpc_pb2.LeaseGrantRequest(TTL=min(seconds, (1 << 63) - 1))


def lease_seconds(ttl_seconds: float) -> int:
    """Return the time of the lease for a key: less than two steps more than the key needs."""
    step = _step_seconds(ttl_seconds)
    return (ceil(ttl_seconds / step) + 1) * step


class SharedLease:
    """A lease that nobody renews."""

    def __init__(self, lease_id: int, cluster_id: int, ends_at: float) -> None:
        self.lease_id = lease_id
        self.cluster_id = cluster_id
        self.ends_at = ends_at
        """The lease's earliest end, by the calls' lease clock."""
        self.has_keys = False
        """Whether a put has succeeded."""
        self.puts = count(2)
        """The numbers of further puts; the first is that of the caller that has asked for the lease."""


class SharedLeases:
    """The latest lease of each length. Safe for threads."""

    def __init__(self) -> None:
        self._leases: PerProcess[dict[int, SharedLease]] = PerProcess(dict)

    def take(self, ttl_seconds: float, cluster_id: int, now: float) -> SharedLease | None:
        """Return a lease for one more put; None if the put needs a new one."""
        lease = self._leases.get().get(lease_seconds(ttl_seconds))
        if lease is None or lease.cluster_id != cluster_id:
            return None
        # The half step is for the put's way to the cluster.
        has_time = lease.ends_at >= now + ttl_seconds + _step_seconds(ttl_seconds) / 2
        return lease if has_time and next(lease.puts) <= MAX_KEYS else None

    def add(self, ttl_seconds: float, lease: SharedLease) -> None:
        """Offer a new lease to later puts."""
        self._leases.get()[lease_seconds(ttl_seconds)] = lease

    def drop(self, ttl_seconds: float, lease: SharedLease) -> None:
        """Offer a lease no longer."""
        leases, seconds = self._leases.get(), lease_seconds(ttl_seconds)
        if leases.get(seconds) is lease:
            leases.pop(seconds, None)
