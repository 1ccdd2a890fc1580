"""Directories of etcd for tests: some that etcd wrote, and any others, which a small writer of its log makes."""

import json
import tarfile
from collections.abc import Iterable, Mapping
from pathlib import Path

from meteora.offline.etcd.log import crc32c
from meteora.offline.etcd.report import read_report
from meteora.pb.etcd import log_pb2
from meteora.pb.etcd.log_pb2 import MemberChange, Record, Request
from meteora.pb.swap_pb2 import Report
from tests.unit.offline.etcd.files import Items, database_of

Item = tuple[int, bytes]
"""The type and the data of a record."""

RELEASES = ("3.4.23", "3.5.1", "3.7.1")

FIRST = "member/wal/0000000000000000-0000000000000000.wal"
METADATA = Record.METADATA, log_pb2.Metadata(member_id=1, cluster_id=9).SerializeToString()

PUT = b"\x22\x03\x0a\x01a"
LOGIN = Request(authenticate=b"").SerializeToString()


def sample(release: str) -> dict[str, bytes]:
    """Return the files of member a after a clean stop, without the zeros at the end of its log.

    It has added b as a learner, promoted it, and added a learner that has never started. Its last requests were a put
    at revision 4, and the grant of lease 7.
    """
    with tarfile.open(Path(__file__).parents[3] / "data" / "etcd-members.tar.xz") as archive:
        found = [each for each in archive if each.isfile() and each.name.startswith(f"{release}/")]
        return {each.name.partition("/")[2]: archive.extractfile(each).read() for each in found}


def grant(lease: int) -> bytes:
    return Request(grant=Request.Grant(id=lease)).SerializeToString()


def revocation(lease: int) -> bytes:
    return Request(revocation=Request.Revocation(id=lease)).SerializeToString()


def entry(index: int, data: bytes = b"", term: int = 2, kind: int = 0) -> Item:
    return Record.ENTRY, log_pb2.Entry(type=kind, term=term, index=index, data=data).SerializeToString()


def member_change(index: int, kind: int, member_id: int, **fields: object) -> Item:
    context = json.dumps({"peerURLs": [f"http://host:{member_id}"], **fields}).encode()
    return entry(index, MemberChange(type=kind, member_id=member_id, context=context).SerializeToString(), kind=1)


def state(commit: int, term: int = 2, vote: int = 0) -> Item:
    return Record.STATE, log_pb2.State(term=term, vote=vote, commit=commit).SerializeToString()


def snapshot(index: int, term: int = 2) -> Item:
    return Record.SNAPSHOT, log_pb2.Position(index=index, term=term).SerializeToString()


def file_of(items: Iterable[Item]) -> bytes:
    content, crc = b"", 0
    for kind, data in ((Record.CRC, b""), *items):
        crc = crc32c(data, crc)
        record = Record(type=kind, crc=crc, data=data).SerializeToString()
        padding = -len(record) % 8
        content += (len(record) | (0x80 | padding) << 56 if padding else len(record)).to_bytes(8, "little")
        content += record + bytes(padding)
    return content


def database_at(applied_index: int, **buckets: Items) -> bytes:
    return database_of(meta=[(b"consistent_index", applied_index.to_bytes(8))], **buckets)


def write_files(root: Path, files: Mapping[str, bytes]) -> None:
    for name, content in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_bytes(content)


def report_of(root: Path) -> Report:
    with (root / "member/snap/db").open("rb") as database:
        return read_report(database, root / "member/snap", root / "member/wal", lambda _: None)[0]
