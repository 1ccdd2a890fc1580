"""Reads etcd's write-ahead log: files named SEQUENCE-INDEX.wal, whose entries usually begin at that index.

    frame    8 bytes, little-endian: the length of the record; with the top bit, bits 56 to 58 count the padding
    record   `log_pb2.Record`. An entry replaces all earlier ones from its index on
    end      zeros, or the end of the file

The checksum of a record continues from the one before, so each can be checked alone. Python is too slow to check them
all. The reader skips that only for a request that the database has applied, and that follows the entry before it.
A record that a crash has torn looks like damage that hides later records, so both are errors. etcd repairs the former.

Rule: whatever the files say, the reader holds one record at a time, and a few numbers for each entry that it returns.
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
"""Bytes after a length of 0 that must be zeros, too. A lost block is shorter."""

_CRC_TABLE: Final = tuple(
    reduce(lambda value, _: value >> 1 ^ 0x82F63B78 * (value & 1), range(8), byte) for byte in range(256)
)


class Change(NamedTuple):
    """An entry that may change keys, leases, users or members."""

    term: int
    index: int  # type: ignore[assignment]  # hides tuple.index
    of_members: log_pb2.MemberChange | None = None
    granted: int | None = None
    """The lease that it grants."""
    revoked: int | None = None
    enables_auth: bool = False


@dataclass(slots=True)
class Log:
    """The facts about one member's log."""

    first_index: int
    """The index in the name of its oldest file."""
    restored_ids: Sequence[int]
    """The members that a restore has named, if the log begins with one."""
    cluster_id: int = 0
    member_id: int = 0
    last_index: int = 0
    commit_index: int = 0
    changes: list[Change] = field(default_factory=list)
    """All changes after the applied index, and the earlier changes of the members that were read."""


class _Frame(NamedTuple):
    """A record that was not checked."""

    record: Record
    crc_before: int
    offset: int

    def check(self) -> None:
        if self.record.type != Record.CRC and crc32c(self.record.data, self.crc_before) != self.record.crc:
            raise BackupDamaged(f"the checksum of the record at byte {self.offset} does not match")


def read_log(directory: Path, since_index: int, applied_index: int) -> Log:
    """Read the log from the entry after `since_index` on, which is at most `applied_index`; blocks.

    Raises `BackupDamaged` if it is missing or damaged, or does not fit the database. Raises `OSError`.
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
    if not (log.cluster_id and log.member_id) or log.last_index < max(applied_index, log.commit_index):
        raise BackupDamaged(f"the log in {directory} ends at entry {log.last_index}, before a committed one")
    return log


def _restored_ids(first_file: Path) -> list[int]:
    """Return the members of the first entries, if a vote in term 1 follows them. Only a restore writes such a vote."""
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
        pass  # Damage counts only in the files that etcd would read.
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
            # A leader has sent its database in place of entries, which may have changed anything.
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
    """Return None for an entry that leaves the data as it is, such as a new leader's or a login."""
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
    """Return the CRC-32C of `data`, which follows bytes with the checksum `crc`."""
    crc ^= 0xFFFFFFFF
    for byte in data:
        crc = _CRC_TABLE[(crc ^ byte) & 0xFF] ^ crc >> 8
    return crc ^ 0xFFFFFFFF
