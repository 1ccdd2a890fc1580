"""Shared leases for keys with a TTL. No I/O.

A lease lasts longer than its keys' TTL (see `lease_seconds`). It accepts more keys while its remaining time covers
their TTL and a margin for latency.

Rules:

- To keep keys from expiring early, the client measures a lease's TTL from when it *sent* the grant request.
- A lease belongs to one client in one process, is handed out at most `MAX_KEYS` times, and is never renewed.
- Only keys with similar TTLs share a lease, because etcd restarts every lease's TTL after an election.
"""

from itertools import count
from math import ceil
from typing import Final

from meteora.client.core.processes import PerProcess
from meteora.pb.etcd import rpc_pb2

MAX_KEYS: Final = 1_000
"""Maximum times that a lease is handed out for puts. Expiring many keys at once delays other writes, and with auth each
put checks every key on its lease.
"""

STEPS: Final = 32
"""Divisor for TTL rounding. A TTL is rounded up to a multiple of a step, which is 1/64 to 1/32 of the TTL but at least
one second.
"""


def _step_seconds(ttl_seconds: float) -> int:
    return 1 << max(int(ttl_seconds / STEPS).bit_length() - 1, 0)


def grant_request(seconds: int) -> rpc_pb2.LeaseGrantRequest:
    """Build a lease grant request. Clamp the TTL to the int64 maximum, which the node rejects."""
    return rpc_pb2.LeaseGrantRequest(TTL=min(seconds, (1 << 63) - 1))


def lease_seconds(ttl_seconds: float) -> int:
    """Return the lease TTL for a key's TTL: round up to a multiple of the rounding step, and add one step."""
    step = _step_seconds(ttl_seconds)
    return (ceil(ttl_seconds / step) + 1) * step


class SharedLease:
    """A lease that several keys share and that is never renewed."""

    def __init__(self, lease_id: int, cluster_id: int, ends_at: float) -> None:
        self.lease_id = lease_id
        self.cluster_id = cluster_id
        self.ends_at = ends_at
        """The earliest time at which the lease can expire, on `lease_clock`."""
        self.has_keys = False
        """Whether a put with this lease has succeeded."""
        self.puts = count(2)
        """The put counter. It starts at 2, because the caller that requested the lease makes the first put."""


class SharedLeases:
    """The newest shared lease for each lease TTL. Thread-safe."""

    def __init__(self) -> None:
        self._leases: PerProcess[dict[int, SharedLease]] = PerProcess(dict)

    def take(self, ttl_seconds: float, cluster_id: int, now: float) -> SharedLease | None:
        """Return a lease for one more put; None if the put needs a new one."""
        lease = self._leases.get().get(lease_seconds(ttl_seconds))
        if lease is None or lease.cluster_id != cluster_id:
            return None
        # Half a rounding step allows for the put's latency.
        has_time = lease.ends_at >= now + ttl_seconds + _step_seconds(ttl_seconds) / 2
        return lease if has_time and next(lease.puts) <= MAX_KEYS else None

    def add(self, ttl_seconds: float, lease: SharedLease) -> None:
        """Make a new lease available to later puts."""
        self._leases.get()[lease_seconds(ttl_seconds)] = lease

    def drop(self, ttl_seconds: float, lease: SharedLease) -> None:
        """Stop using a lease for new puts."""
        leases, seconds = self._leases.get(), lease_seconds(ttl_seconds)
        if leases.get(seconds) is lease:
            leases.pop(seconds, None)
