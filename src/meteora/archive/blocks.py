"""The content of a file of changes: blocks back to back, so that a merge only joins files.

A block is the lengths of its two parts and the CRC-32 of both (big-endian, 8 bytes each), its facts as a JSON object,
and its events as an `etcdserverpb.WatchResponse`.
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
    """All of a block but its events."""

    after: int
    revision: int
    """The block has the revisions after `after` up to this one, or none if both are equal."""
    unix_ms: int
    times: Numbers
    """Revisions with their times. A revision that is not listed has the time of the next one that is.

    A block without revisions may correct the time of `revision`.
    """
    ttls: Numbers
    """The leases that the events name, with the seconds that they were granted for."""
    leases: Numbers
    """The leases that have begun since the writer's last list, with their seconds; with 0, those that have ended."""
    has_all_leases: bool
    """Whether `leases` is a whole list."""

    def time_of(self, revision: int) -> int:
        """Return the time of one of the block's revisions."""
        return self.times[bisect_left(self.times, revision, key=lambda each: each[0])][1]


class Block(NamedTuple):
    """The revisions that a writer has stored at once."""

    facts: Facts
    encoded_events: bytes

    def events(self) -> Sequence[kv_pb2.Event]:
        """Decode the events."""
        return rpc_pb2.WatchResponse.FromString(self.encoded_events).events

    def encode(self) -> bytes:
        """Return the block as a file has it."""
        facts = json.dumps(self.facts._asdict(), separators=(",", ":")).encode()
        checksum = crc32(self.encoded_events, crc32(facts))
        return b"".join((_HEAD.pack(len(facts), len(self.encoded_events), checksum), facts, self.encoded_events))


def read_blocks(timeline: ArchiveTimeline, file: Changes) -> Iterator[Block]:
    """Yield the blocks of a file, each after its check; blocks. Raises `ArchiveDamaged` or `ArchiveUnavailable`."""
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
