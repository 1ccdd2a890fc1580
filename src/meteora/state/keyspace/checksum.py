"""A checksum of all keys at one revision, which tools use to compare members.

It covers only client-visible data: keys, values, revisions, versions and leases. It is therefore the same on all
members, regardless of their disk layout.
"""

import struct
from typing import Final

from zlib_ng.zlib_ng import crc32

from meteora.state.keyspace.query import Query
from meteora.state.keyspace.reads import Reading, View
from meteora.state.keyspace.transaction import FROM_KEY

_PAIR: Final = struct.Struct(">IIQQQq")


def checksum_at(view: View, revision: int) -> int:
    """Return a nonzero CRC-32 of all pairs at a revision, which must be readable in the view. This call blocks."""
    checksum = 0
    for key, version, value in Reading(view, Query(FROM_KEY, FROM_KEY, revision)):
        mod_revision, create_revision, count, _, lease, _ = version
        head = _PAIR.pack(len(key), len(value), mod_revision, create_revision, count, lease)
        checksum = crc32(value, crc32(key, crc32(head, checksum)))
    # etcd's tools treat 0 as a missing hash.
    return checksum or 1
