"""Files of etcd: any content in a right database or log, and then any bytes changed. No hash protects the reader."""

import shutil
from contextlib import suppress
from functools import cache
from io import BytesIO

from meteora.errors import BackupDamaged, ConfigurationError
from meteora.offline.etcd.bolt import Bolt
from meteora.offline.etcd.log import read_log
from meteora.offline.etcd.origin import Origin
from meteora.offline.etcd.snapshot import Snapshot
from meteora.offline.restore import restore_etcd_snapshot
from meteora.offline.verify import verify
from meteora.pb.etcd import auth_pb2, lease_pb2
from meteora.pb.etcd.log_pb2 import Record
from tests.fuzz.choices import Choices
from tests.fuzz.storage_targets import damage, scratch
from tests.unit.offline.etcd import logs
from tests.unit.offline.etcd.files import EMPTY, OWN_SAMPLE, SAMPLE, database_of, delete, put, revision_key


def etcd_snapshot(data: bytes) -> None:
    """The reader alone, which is fast."""
    with suppress(BackupDamaged):
        bolt = Bolt(BytesIO(_file(Choices(data))))
        snapshot = Snapshot(bolt)
        Origin.of(bolt)
        for pair, is_deletion, item in snapshot.changes():
            assert is_deletion or pair.mod_revision <= snapshot.revision < 2**63
            assert snapshot.value_at(item.offset, len(item.value)) == pair.value
        list(snapshot.leases()), list(snapshot.users()), list(snapshot.roles()), snapshot.is_auth_enabled()


def etcd_restore(data: bytes) -> None:
    """A restore makes a directory without damage, or none."""
    root, file = scratch() / "restored", BytesIO(_file(Choices(data)))
    try:
        contents, _ = restore_etcd_snapshot(
            file, root, node_id=1, kv_address="a:1", raft_address="a:2", on_progress=lambda _: None, checks_hash=False
        )
    except (BackupDamaged, ConfigurationError):
        assert not root.exists()
        return
    read = verify(root, print)
    shutil.rmtree(root)
    assert (read.damages, read.keys) == (0, contents.keys)


def etcd_log(data: bytes) -> None:
    """Any records with right checksums, or any bytes."""
    choices, root = Choices(data), scratch() / "etcd-log"
    applied = choices.byte() % 4
    content = choices.rest() if choices.byte() > 230 else logs.file_of([logs.METADATA, *_records(choices)])
    shutil.rmtree(root, ignore_errors=True)
    logs.write_files(root, {logs.FIRST: content, "member/snap/db": logs.database_at(applied)})
    with suppress(BackupDamaged):
        log = read_log(root / "member/wal", 0, applied)
        indexes = [change.index for change in log.changes]
        assert indexes == sorted(set(indexes))
        assert max(applied, *indexes, 0) <= log.last_index
    with suppress(BackupDamaged):
        logs.report_of(root)


def etcd_directory(data: bytes) -> None:
    """The files of a real member, damaged."""
    choices, root = Choices(data), scratch() / "etcd-directory"
    files = _sample(choices.one_of(logs.RELEASES))
    shutil.rmtree(root, ignore_errors=True)
    logs.write_files(root, {"member/snap/db": b""} | damage(files, [], choices))
    with suppress(BackupDamaged):
        report = logs.report_of(root)
        assert report.last_effective.index <= report.last_change.index


_sample = cache(logs.sample)


def _records(choices: Choices) -> list[logs.Item]:
    records, index = [], 0
    while choices:
        index = max(index + choices.one_of((1, 1, 1, 1, 1, 0, -1, 2)), 0)
        member_id, term = choices.byte() % 4, choices.byte() % 3
        match choices.byte() % 8:
            case 0:
                records.append(logs.entry(index, choices.chunk(), term, kind=choices.byte() % 3))
            case 1 | 2:
                requests = (b"", logs.PUT, logs.LOGIN, logs.grant(member_id), logs.revocation(member_id))
                records.append(logs.entry(index, choices.one_of(requests), term))
            case 3 | 4:
                fields = {"isPromote": choices.flag(), "isLearner": choices.flag()}
                if choices.byte() > 200:
                    fields[choices.one_of(("name", "peerURLs"))] = choices.one_of((None, 1, "\n", [], [1], ["a"]))
                records.append(logs.member_change(index, choices.byte() % 5, member_id, **fields))
            case 5:
                records += [logs.entry(index), logs.state(index, term, member_id)]
            case 6:
                records.append(logs.snapshot(index, term))
            case _:
                records.append((choices.one_of([*Record.Type.values(), 9]), choices.chunk()))
    return records


def _file(choices: Choices) -> bytes:
    if (kind := choices.byte()) % 4 == 3:
        file = bytearray(SAMPLE if kind < 128 else OWN_SAMPLE)
    else:
        buckets: dict[str, dict[bytes, bytes]] = {name: {} for name in EMPTY}
        for _ in range(choices.byte() % 12):
            name, (key, value) = _item(choices)
            buckets[name][key] = value
        file = bytearray(database_of(**{name: sorted(items.items()) for name, items in buckets.items()}))
    for _ in range(choices.byte() % 4):
        # Headers and elements are at the beginning of a page, and pages at multiples of 512.
        offset = (choices.byte() * 512 + choices.byte() + 256 * choices.flag()) % len(file)
        file[offset] = choices.byte()
    return bytes(file[: -choices.small() * 100 or None] if choices.byte() > 240 else file)


def _item(choices: Choices) -> tuple[str, tuple[bytes, bytes]]:
    def number() -> int:
        return (choices.small() + 2**63) % 2**64 - 2**63

    def name() -> bytes:
        return choices.one_of((b"a", b"b", b"root", b"\x00", b"\xff", b""))

    revision, key = choices.small() % 2**63, name()
    match choices.byte() % 10:
        case 0 | 1 | 2:
            fields = {"create_revision": number(), "version": number()} if choices.byte() > 200 else {}
            return "key", put(revision, key, choices.chunk(), choices.byte() % 2, lease=number(), **fields)
        case 3:
            return "key", delete(revision, key)
        case 4:
            return "lease", (revision.to_bytes(8), lease_pb2.Lease(ID=revision, TTL=number()).SerializeToString())
        case 5:
            return "authUsers", (key, auth_pb2.User(name=key, password=choices.chunk()).SerializeToString())
        case 6:
            permission = {"permType": choices.byte() % 4, "key": name(), "range_end": name()}
            return "authRoles", (key, auth_pb2.Role(name=key, keyPermission=[permission]).SerializeToString())
        case 7:
            return "auth", (b"authEnabled", bytes([choices.byte() % 3]))
        case 8:
            items = ((b"finishedCompactRev", revision_key(revision)), (b"storageVersion", b"3.%d.0" % revision))
            return "meta", choices.one_of(items)
        case _:
            return choices.one_of(list(EMPTY)), (choices.chunk(), choices.chunk())
