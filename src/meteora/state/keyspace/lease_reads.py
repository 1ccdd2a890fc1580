"""Lease lookups on a view of the state."""

from collections.abc import Iterator
from dataclasses import dataclass

from meteora.state.keyspace.reads import View
from meteora.state.keyspace.records import (
    LEASES,
    Lease,
    attached_key,
    attached_range,
    decode_attached,
    decode_lease,
    decode_lease_key,
    lease_key,
)


def read_lease(view: View, lease: int) -> Lease | None:
    """Return a lease; None if there is none."""
    record = view.get(lease_key(lease))
    return None if record is None else decode_lease(record)


def read_attached(view: View, lease: int) -> Iterator[bytes]:
    """Return the keys attached to a lease, in order."""
    return (decode_attached(record_key) for record_key, _ in view.scan(*attached_range(lease)))


def first_attached(view: View, lease: int, start: bytes) -> bytes | None:
    """Return the first key at or after `start` that is attached to a lease, or None."""
    found = view.page(attached_key(lease, start), attached_range(lease)[1], 1)
    return decode_attached(found[0][0]) if found else None


def read_leases(view: View) -> Iterator[tuple[int, Lease]]:
    """Return all leases with their ids."""
    records = view.scan(LEASES, bytes([LEASES[0] + 1]))
    return ((decode_lease_key(record_key), decode_lease(record)) for record_key, record in records)


@dataclass(slots=True)
class LeasedKeys:
    """A counter for the leased keys that a scan finds."""

    are_included: bool = False
    """Whether the scan also yields leased keys."""
    count: int = 0
