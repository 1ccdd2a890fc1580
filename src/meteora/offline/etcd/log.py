"""A reader for etcd's write-ahead log: files named SEQUENCE-INDEX.wal, whose entries usually start at INDEX.

    frame    8 bytes, little-endian: the record length; if the top bit is set, bits 56 to 58 are the padding length
    record   `log_pb2.Record`. An entry overwrites all earlier entries at or above its index
    end      zeros, or the end of the file

Each record's checksum is seeded with the previous record's stored checksum, so records can be verified selectively.
Python is too slow to verify them all. The reader skips the checksums of normal entries that are already applied and
directly follow the previous entry. A torn write is indistinguishable from corruption that hides later records, so both
are errors. etcd repairs torn writes.

Rule: even with malformed files, the reader holds one record at a time, plus a summary of each returned entry.
"""

import os
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from functools import reduce
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple

from google.protobuf.message import DecodeError

from meteora.errors import BackupDamaged
from meteora.pb.etcd import log_pb2
from meteora.pb.etcd.log_pb2 import Record
from meteora.storage.etcd_files import log_files

_FRAME_BYTES: Final = 8
_MEMBER_CHANGE: Final = 1

_END_BYTES: Final = 1 << 20
"""Bytes that must also be zero after a zero length field. A lost disk block is smaller than this."""

_CRC_TABLE: Final = tuple(
    reduce(lambda value, _: value >> 1 ^ 0x82F63B78 * (value & 1), range(8), byte) for byte in range(256)
)


class Change(NamedTuple):
    """A log entry or a received snapshot that may change keys, leases, users or members."""

    term: int
    index: int  # type: ignore[assignment]  # hides tuple.index
    of_members: log_pb2.MemberChange | None = None
    granted: int | None = None
    """The id of the lease that the entry grants."""
    revoked: int | None = None
    enables_auth: bool = False


@dataclass(slots=True)
class Log:
    """A summary of one member's log."""

    first_index: int
    """The index in the name of its oldest file."""
    restored_ids: Sequence[int]
    """The member ids that a snapshot restore wrote, if the log starts with a restore."""
    cluster_id: int = 0
    member_id: int = 0
    last_index: int = 0
    commit_index: int = 0
    changes: list[Change] = field(default_factory=list)
    """All changes after the applied index, plus earlier membership changes in the files that were read."""


class _Frame(NamedTuple):
    """A record whose checksum has not been verified."""

    record: Record
    crc_before: int
    offset: int

    def check(self) -> None:
        if self.record.type != Record.CRC and crc32c(self.record.data, self.crc_before) != self.record.crc:
            raise BackupDamaged(f"the checksum of the record at byte {self.offset} does not match")


def read_log(directory: Path, since_index: int, applied_index: int) -> Log:
    """Read the log after `since_index`, which must not exceed `applied_index`. This call blocks.

    Raises `BackupDamaged` if the log is missing, is found corrupt, or ends before `applied_index`. Can raise `OSError`.
    """
    paths = log_files(directory)
    names = [[int(number, 16) for number in re.findall(r"[0-9a-f]{16}", path.name)] for path in paths]
    start = max((place for place, (_, index) in enumerate(names) if index <= since_index + 1), default=None)
    if start is None:
        raise BackupDamaged(f"no file in {directory} has the entries after {since_index}")
    if names[-1][0] - names[start][0] != len(names) - 1 - start:
        raise BackupDamaged(f"a file is missing in {directory} after {paths[start].name}")
    log = Log(names[0][1], _restored_ids(paths[0]) if names[0] == [0, 0] else ())
    log.last_index = max(names[start][1] - 1, 0)
    for path in paths[start:]:
        try:
            with path.open("rb") as file:
                for frame in _frames(file):
                    _take(log, frame, applied_index)
        except (BackupDamaged, DecodeError) as error:
            raise BackupDamaged(f"{path} is corrupt: {error}") from error
    if log.last_index < max(applied_index, log.commit_index):
        raise BackupDamaged(f"the log in {directory} ends at entry {log.last_index}, before the last committed entry")
    if not (log.cluster_id and log.member_id):
        raise BackupDamaged(f"the log in {directory} has no cluster id or member id")
    return log


def _restored_ids(first_file: Path) -> list[int]:
    """Return the member ids in the first entries if a term 1 vote follows them, which only a restore writes."""
    ids: list[int] = []
    try:
        with first_file.open("rb") as file:
            for record, *_ in _frames(file):
                if record.type == Record.STATE:
                    state = log_pb2.State.FromString(record.data)
                    return ids if state.term == 1 and state.vote else []
                if record.type == Record.ENTRY:
                    entry = log_pb2.Entry.FromString(record.data)
                    if entry.type != _MEMBER_CHANGE:
                        break
                    ids.append(log_pb2.MemberChange.FromString(entry.data).member_id)
    except (BackupDamaged, DecodeError):
        pass  # Corruption matters only in the files that etcd would read.
    return []


def _frames(file: BinaryIO) -> Iterator[_Frame]:
    offset, crc, size_bytes = 0, 0, os.fstat(file.fileno()).st_size
    while length := int.from_bytes(file.read(_FRAME_BYTES), "little"):
        offset += _FRAME_BYTES
        record_bytes, padding_bytes = length % 2**56, length >> 56 & 7 if length >> 63 else 0
        if offset + record_bytes + padding_bytes > size_bytes:
            raise BackupDamaged(f"the record at byte {offset} extends past the end of the file")
        record = Record.FromString(file.read(record_bytes))
        if any(file.read(padding_bytes)):
            raise BackupDamaged(f"the record at byte {offset} has a wrong length")
        yield _Frame(record, crc, offset)
        offset, crc = offset + record_bytes + padding_bytes, record.crc
    if file.read(_END_BYTES).strip(b"\x00"):
        raise BackupDamaged(f"it has data after its end at byte {offset}")


def _take(log: Log, frame: _Frame, applied_index: int) -> None:
    record = frame.record
    if record.type == Record.ENTRY:
        _take_entry(log, frame, applied_index)
        return
    frame.check()
    if record.type == Record.STATE:
        log.commit_index = max(log.commit_index, log_pb2.State.FromString(record.data).commit)
    elif record.type == Record.METADATA:
        metadata = log_pb2.Metadata.FromString(record.data)
        log.cluster_id, log.member_id = metadata.cluster_id, metadata.member_id
    elif record.type == Record.SNAPSHOT:
        position = log_pb2.Position.FromString(record.data)
        if position.index > log.last_index:
            # The leader sent a snapshot instead of entries, so anything may have changed.
            log.last_index = position.index
            log.changes += [Change(position.term, position.index)] if position.index > applied_index else []
    elif record.type != Record.CRC or record.data:
        raise BackupDamaged(f"the record at byte {frame.offset} has an unknown type")


def _take_entry(log: Log, frame: _Frame, applied_index: int) -> None:
    entry = log_pb2.Entry.FromString(frame.record.data)
    is_needed = entry.index > applied_index or entry.type != 0
    if is_needed or entry.index != log.last_index + 1:
        frame.check()
    if entry.index > log.last_index + 1 or entry.type > _MEMBER_CHANGE:
        raise BackupDamaged(f"entry {entry.index} of type {entry.type} follows entry {log.last_index}")
    log.last_index = entry.index
    while log.changes and log.changes[-1].index >= entry.index:
        log.changes.pop()
    if is_needed and (change := _change_by(entry)):
        log.changes.append(change)


def _change_by(entry: log_pb2.Entry) -> Change | None:
    """Return the entry's change, or None if the migration can ignore it, like an empty entry or a login."""
    change = Change(entry.term, entry.index)
    if entry.type == _MEMBER_CHANGE:
        return change._replace(of_members=log_pb2.MemberChange.FromString(entry.data))
    request = log_pb2.Request.FromString(entry.data)
    if not entry.data or request.v2 or request.HasField("harmless"):
        return None
    if request.HasField("grant"):
        return change._replace(granted=request.grant.id)
    if request.HasField("revocation"):
        return change._replace(revoked=request.revocation.id)
    return change._replace(enables_auth=request.HasField("enable_auth"))


def crc32c(data: bytes, crc: int = 0) -> int:
    """Return the CRC-32C of `data`, continuing from the checksum `crc`."""
    crc ^= 0xFFFFFFFF
    for byte in data:
        crc = _CRC_TABLE[(crc ^ byte) & 0xFF] ^ crc >> 8
    return crc ^ 0xFFFFFFFF
