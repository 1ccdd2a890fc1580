"""Samples of all that earlier releases stored: how they are made, and what is in them.

    python -m tests.cluster.earlier_data f76cb78 0.1.0
    python -m tests.cluster.earlier_data 7797510 0.2.0
    python -m tests.cluster.earlier_data 3f55bb8 0.3.0
    python -m tests.cluster.earlier_data ffa6d223 0.4.0
    python -m tests.cluster.earlier_data 3dd7d4da 0.5.0
    python -m tests.cluster.earlier_data a5a3c357 0.6.0

Each command starts nodes of that commit and writes `tests/data/RELEASE.tar.xz`, the data directory of one that got a
snapshot and was killed, and, if the release knows them, `RELEASE.backup.xz` and `RELEASE.jsonl.xz`. From 0.4.0 on
it also writes `RELEASE-restored.tar.xz`, the directory of a node that the release restored from the backup of 0.3.0:
it has long revisions, and revisions from before the timeline.

    python -m tests.cluster.earlier_data c0b2e7ff layout-flat
    python -m tests.cluster.earlier_data HEAD layout-nested

These write the directory of a killed `meteora etcd` of that commit, which has started on `0.6.0.tar.xz`.
"""

import lzma
import os
import shutil
import sys
import tarfile
from collections.abc import Mapping
from contextlib import closing
from datetime import UTC, datetime, timedelta
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import bcrypt
import grpc

from meteora.client import Client, Delete, Permission
from meteora.embedded.process import ReservedPorts
from meteora.pb import kv_pb2
from meteora.pb.etcd import auth_pb2, rpc_pb2
from meteora.pb.etcd.rpc_pb2_grpc import AuthStub, ClusterStub, KVStub, LeaseStub
from meteora.pb.kv_pb2_grpc import KvServiceStub
from tests.archives import extract
from tests.cluster.earlier_release import unpacked
from tests.cluster.processes import CHANNEL_OPTIONS, ROOT, ClusterProcesses, NodeProcess, meteora
from tests.cluster.swapping import Member
from tests.polling import wait_until
from tests.unit.offline.etcd.files import snapshot_of

SAMPLES: Final = ROOT / "tests" / "data"

VALUE_BYTES: Final = (0, 1, 100, 4_096, 65_537, 1_000_000)

CONTENT: Final[Mapping[bytes, bytes]] = {
    **{f"of {length} bytes".encode(): (b"%d, " % length * length)[:length] for length in VALUE_BYTES},
    b"\x00\xff": b"\xff\x00",
    b"long key" * 8_192: b"value",
    b"written again": b"second",
    b"written under an id": b"by another client",
    "größe".encode(): "größer".encode(),
}
"""All keys of each sample, with their values."""

DELETED: Final = b"deleted"

REQUEST_ID: Final = kv_pb2.RequestId(client_id=7, sequence=3, first_outstanding=1, retry=True)
"""The id of a put that was applied before another client wrote its key. It must never be applied again."""

PASSWORDS: Final = {"root": "of root", "reader": "of reader"}
"""Users of the samples whose release has users. Auth is enabled there."""

READABLE: Final = Permission("read", b"of ", b"of!")
"""The permissions of `reader`."""

CHANGED: Final = b"written again"
"""A key whose last value a transaction has put, with a lease, where the release has revisions."""

LEASE: Final = 7
LEASE_SECONDS: Final = 1_000_000

TRANSACTION: Final = rpc_pb2.TxnRequest(
    compare=[
        rpc_pb2.Compare(target=rpc_pb2.Compare.VALUE, result=rpc_pb2.Compare.EQUAL, key=CHANGED, value=b"first"),
    ],
    success=[
        rpc_pb2.RequestOp(
            request_put=rpc_pb2.PutRequest(key=CHANGED, value=CONTENT[CHANGED], lease=LEASE, prev_kv=True)
        )
    ],
)
"""The transaction that has put it. A retry gets the first response, and changes nothing."""

OF_ETCD: Final = "of etcd"
"""Name and password of a user with a bcrypt hash, from 0.4.0 on."""

UNDONE: Final = b"of 1 bytes"
"""A key that was deleted, brought back by an undo, and put again after a compare of a count, from 0.4.0 on."""

MEMBER_NAME: Final = "second"
MOVED_TO: Final = "127.0.0.1:7"
"""The Raft address that an operator has given node 2 just before its end, from 0.4.0 on."""

FILLER: Final = b"-" * 1_000_000
FILLERS: Final = 70
"""Enough for a node to flush its state and cut its log, so that the next node gets a snapshot."""


def request_under_id() -> kv_pb2.PutReq:
    """Return the put that was applied under `REQUEST_ID`."""
    return kv_pb2.PutReq(key=b"written under an id", value=b"first", request_id=REQUEST_ID)


def send_transaction(store: KVStub, *, retry: bool) -> rpc_pb2.TxnResponse:
    """Send `TRANSACTION` under the id that it always has."""
    metadata = (("meteora-request-id", f"8-1-1-{int(retry)}"),)
    response: rpc_pb2.TxnResponse = store.Txn(TRANSACTION, metadata=metadata, timeout=10)
    return response


def write(revision: str, release: str) -> None:
    """Write the samples of one release."""
    with TemporaryDirectory() as folder, closing(ReservedPorts()) as reserved:
        sources = unpacked(Path(folder), revision)
        os.environ["PYTHONPATH"] = str(sources)
        ports = [reserved.reserve() for _ in range(4)]
        cluster = ClusterProcesses(Path(folder), ports, "--snapshot-catchup-entries", "1")
        try:
            _write_with(cluster, release, sources / "meteora")
            cluster.kill_all()
            _store_directory(release, cluster.node(2).data_directory)
            if release >= "0.4.0":
                _write_restored(cluster, release)
        finally:
            cluster.end()


def _write_restored(cluster: ClusterProcesses, release: str) -> None:
    node = cluster.node(2)
    shutil.rmtree(node.data_directory)
    _restore(node, lzma.decompress((SAMPLES / "0.3.0.backup.xz").read_bytes()))
    node.start().wait_until_serving()
    with Client(cluster.endpoints[1], username="root", password=PASSWORDS["root"]) as client:
        client.put(UNDONE, CONTENT[UNDONE])
    node.kill()
    _store_directory(f"{release}-restored", node.data_directory)


def _restore(node: NodeProcess, content: bytes, *options: str) -> None:
    file = node.log.with_suffix(".restored")
    file.write_bytes(content)
    place = node.arguments[: node.arguments.index("-d") + 2]
    restored = meteora("restore", str(file), *place, *options)
    assert restored.returncode == 0, restored.stderr


def write_layout(revision: str, name: str) -> None:
    """Store the sample of 0.6.0 as `meteora etcd` of a commit leaves it."""
    with TemporaryDirectory() as scratch, closing(ReservedPorts()) as ports:
        folder = Path(scratch)
        with tarfile.open(SAMPLES / "0.6.0.tar.xz") as tar:
            extract(tar, folder)
        member = Member(folder, "data", ports.reserve)
        member.start_meteora(PYTHONPATH=str(unpacked(folder / "release", revision)))
        try:
            member.wait_for_line("ready to serve client requests")
        finally:
            member.process.kill()
        _store_directory(name, member.directory)


def _store_directory(name: str, directory: Path) -> None:
    with tarfile.open(SAMPLES / f"{name}.tar.xz", "w:xz", preset=9) as tar:
        tar.add(directory, "data", filter=_without_owner)


def _write_with(cluster: ClusterProcesses, release: str, package: Path) -> None:
    has_users = (package / "client" / "users.py").exists()
    has_revisions = (package / "state" / "keyspace").exists()
    has_level_3 = (package / "state" / "timeline.py").exists()
    first, second = cluster.nodes
    if has_level_3:
        user = auth_pb2.User(name=OF_ETCD.encode(), password=bcrypt.hashpw(OF_ETCD.encode(), bcrypt.gensalt(4)))
        _restore(first, snapshot_of(authUsers=[(user.name, user.SerializeToString())]), "--bump-revision", "1000")
        urls = f"http://{cluster.endpoints[1]},http://localhost:{cluster.kv_ports[1]}"
        second.arguments += ["--name", MEMBER_NAME, "--advertise-client-urls", urls]
    first.start().wait_until_serving()
    with Client(cluster.endpoints[0], username="root", password=PASSWORDS["root"]) as client:
        for _ in range(FILLERS):
            client.put(DELETED, FILLER)
        client.put(b"written again", b"first")
        with grpc.insecure_channel(cluster.endpoints[0], CHANNEL_OPTIONS) as channel:
            KvServiceStub(channel).Put(request_under_id(), timeout=10)
        if has_users:
            _add_users(client)
        second.start().wait_until_serving()
        wait_until(cluster.is_whole, "both nodes are voters", 20)
        assert list(second.data_directory.glob("kv-*")), "the second node got no snapshot"
        client.delete(DELETED)
        for key, value in CONTENT.items():
            client.put(key, value)
        if has_revisions:
            _add_revisions(cluster.endpoints[0])
        if has_level_3:
            _add_undo_and_count(client, cluster.endpoints[0])
        if has_users:
            client.enable_users()
            _store(f"{release}.backup", b"".join(part.data for part in client.backup()))
            options = ["--user", "root", "-a", cluster.endpoints[0]]
            exported = meteora("export", *options, METEORA_PASSWORD=PASSWORDS["root"])
            assert exported.returncode == 0, exported.stderr
            _store(f"{release}.jsonl", exported.stdout.encode())
        client.leave(1)
    if has_level_3:
        _move(cluster.endpoints[1])


def _store(name: str, data: bytes) -> None:
    (SAMPLES / f"{name}.xz").write_bytes(lzma.compress(data, preset=9))


def _add_users(client: Client) -> None:
    for name, password in PASSWORDS.items():
        client.add_user(name, password)
    client.add_role("reader")
    client.grant_permission("reader", READABLE)
    client.grant_role("reader", "reader")
    client.grant_role("root", "root")


def _add_revisions(endpoint: str) -> None:
    with grpc.insecure_channel(endpoint, CHANNEL_OPTIONS) as channel:
        store = KVStub(channel)
        first = store.Put(rpc_pb2.PutRequest(key=CHANGED, value=b"first"), timeout=10)
        store.Compact(rpc_pb2.CompactionRequest(revision=first.header.revision, physical=True), timeout=10)
        LeaseStub(channel).LeaseGrant(rpc_pb2.LeaseGrantRequest(ID=LEASE, TTL=LEASE_SECONDS), timeout=10)
        assert send_transaction(store, retry=False).succeeded


def _add_undo_and_count(client: Client, endpoint: str) -> None:
    client.undo(client.plan_undo(client.transaction(Delete(UNDONE))))
    request = rpc_pb2.TxnRequest(
        compare=[{"target": rpc_pb2.Compare.COUNT, "key": b"of ", "range_end": b"of!", "count": len(VALUE_BYTES)}],
        success=[{"request_put": {"key": UNDONE, "value": CONTENT[UNDONE]}}],
    )
    with grpc.insecure_channel(endpoint, CHANNEL_OPTIONS) as channel:
        assert KVStub(channel).Txn(request, timeout=10).succeeded
    # A revision has the present as its time until the leader has marked it.
    wait_until(lambda: next(client.history(UNDONE)).time < datetime.now(UTC) - timedelta(seconds=2), "a mark", 20)


def _move(endpoint: str) -> None:
    with grpc.insecure_channel(endpoint, CHANNEL_OPTIONS) as channel:
        login = rpc_pb2.AuthenticateRequest(name="root", password=PASSWORDS["root"])
        token = AuthStub(channel).Authenticate(login, timeout=10, wait_for_ready=True).token
        request = rpc_pb2.MemberUpdateRequest(ID=2, peerURLs=[f"http://{MOVED_TO}"])
        ClusterStub(channel).MemberUpdate(request, metadata=(("token", token),), timeout=10)


def _without_owner(member: tarfile.TarInfo) -> tarfile.TarInfo | None:
    member.uid = member.gid = 0
    member.uname = member.gname = ""
    return None if "/LOG" in member.name else member


if __name__ == "__main__":
    (write_layout if sys.argv[2].startswith("layout-") else write)(*sys.argv[1:])
