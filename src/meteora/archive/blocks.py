"""The format of a change file: a plain sequence of blocks, so that merging files is concatenation.

A block starts with three 8-byte big-endian numbers: the metadata length, the events length, and the CRC-32 of both
sections. The metadata follows as a JSON object, then the events as an `etcdserverpb.WatchResponse`.
"""

import json
import struct
from bisect import bisect_left
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from zlib_ng.zlib_ng import crc32

from meteora.archive.layout import ArchiveTimeline, Changes
from meteora.errors import ArchiveDamaged, ArchiveUnavailable
from meteora.pb.etcd import kv_pb2, rpc_pb2

_HEAD: Final = struct.Struct(">QQQ")

Numbers = Sequence[tuple[int, int]]


class Facts(NamedTuple):
    """A block's metadata."""

    after: int
    revision: int
    """The last revision. The block covers (`after`, `revision`], which may be empty."""
    unix_ms: int
    times: Numbers
    """Pairs of revision and timestamp. An unlisted revision has the timestamp of the next listed one.

    A block without revisions may correct the timestamp of `revision`.
    """
    ttls: Numbers
    """Pairs of lease id and granted TTL in seconds, for the events' leases whose TTL the writer could fetch."""
    leases: Numbers
    """Pairs of lease id and TTL: a full list, or the changes since the last list. TTL 0 means expired or revoked."""
    has_all_leases: bool
    """Whether `leases` is a full list rather than a delta."""

    def time_of(self, revision: int) -> int:
        """Return the time of one of the block's revisions."""
        return self.times[bisect_left(self.times, revision, key=lambda each: each[0])][1]


class Block(NamedTuple):
    """A batch of revisions that a writer stored together."""

    facts: Facts
    encoded_events: bytes

    def events(self) -> Sequence[kv_pb2.Event]:
        """Decode the events."""
        return rpc_pb2.WatchResponse.FromString(self.encoded_events).events

    def encode(self) -> bytes:
        """Serialize the block for a change file."""
        facts = json.dumps(self.facts._asdict(), separators=(",", ":")).encode()
        checksum = crc32(self.encoded_events, crc32(facts))
        return b"".join((_HEAD.pack(len(facts), len(self.encoded_events), checksum), facts, self.encoded_events))


def read_blocks(timeline: ArchiveTimeline, file: Changes) -> Iterator[Block]:
    """Verify and yield each block of a file. Does blocking I/O. Raises `ArchiveDamaged` or `ArchiveUnavailable`."""
    name, revision = timeline.name(file), file.after
    left_bytes = timeline.sizes[name]
    try:
        with timeline.location.open(name) as source:
            for _ in range(file.first, file.last + 1):
                facts_bytes, events_bytes, checksum = _HEAD.unpack(source.read(_HEAD.size))
                left_bytes -= _HEAD.size + facts_bytes + events_bytes
                if left_bytes < 0:
                    raise ValueError("it is truncated")
                encoded_facts, events = source.read(facts_bytes), source.read(events_bytes)
                if crc32(events, crc32(encoded_facts)) != checksum:
                    raise ValueError("a checksum does not match")
                fields = json.loads(encoded_facts)
                facts = Facts(*(fields[each] for each in Facts._fields))
                if facts.after != revision:
                    raise ValueError("its revisions do not match its name")
                yield Block(facts, events)
                revision = facts.revision
            if left_bytes or revision != file.revision:
                raise ValueError("its length or last revision does not match its name")
    except struct.error:
        raise ArchiveDamaged(f"{name} is corrupt after revision {revision}: it is truncated") from None
    except ValueError as error:
        raise ArchiveDamaged(f"{name} is corrupt after revision {revision}: {error}") from None
    except OSError as error:
        raise ArchiveUnavailable(f"{name}: {error.strerror}") from error
