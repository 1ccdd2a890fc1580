import io

import pytest

from meteora.errors import BackupDamaged
from meteora.offline.etcd.bolt import Bolt
from meteora.offline.etcd.snapshot import Snapshot
from meteora.pb.etcd import auth_pb2, lease_pb2
from meteora.state.users import Access, Permission, Role, User
from tests.unit.offline.etcd.files import BoltWriter, Items, database_of, delete, put, revision_key

HASH = b"$2a$04$" + b"." * 53


def opened(**buckets: Items) -> Snapshot:
    return Snapshot(Bolt(io.BytesIO(database_of(**buckets))))


def revision_of(**buckets: Items) -> int:
    snapshot = opened(**buckets)
    list(snapshot.changes())
    return snapshot.revision


def test_empty_etcd_is_at_revision_1() -> None:
    assert revision_of() == 1


def test_revision_is_that_of_the_last_change() -> None:
    assert revision_of(key=[put(2, b"a"), delete(3, b"a")]) == 3


@pytest.mark.parametrize("name", [b"finishedCompactRev", b"scheduledCompactRev"])
def test_revision_survives_a_compacted_deletion(name: bytes) -> None:
    assert revision_of(key=[put(2, b"a")], meta=[(name, revision_key(9))]) == 9


def test_bump_by_etcdutl_is_a_revision_without_a_key() -> None:
    snapshot = opened(key=[put(2, b"a"), (revision_key(1000), b"")])
    assert [change.pair.key for change in snapshot.changes()] == [b"a"]
    assert snapshot.revision == 1000


@pytest.mark.parametrize("version", [b"", b"3.6.0", b"3.7.0"])
def test_storage_version_up_to_3_7_is_read(version: bytes) -> None:
    assert revision_of(key=[put(2, b"a")], meta=[(b"storageVersion", version), (b"term", bytes(8))]) == 2


@pytest.mark.parametrize("version", ["3.8", "3.10", "4.0"])
def test_later_storage_version_is_refused(version: str) -> None:
    with pytest.raises(BackupDamaged, match=f"written by etcd {version}"):
        opened(meta=[(b"storageVersion", f"{version}.0".encode())])


def test_database_of_another_program_is_refused() -> None:
    writer = BoltWriter()
    with pytest.raises(BackupDamaged, match="another program's database"):
        Snapshot(Bolt(io.BytesIO(writer.file({"data": writer.bucket([])}))))


@pytest.mark.parametrize(
    "change",
    [
        put(2, b""),
        put(2, b"a", version=0),
        put(2, b"a", create_revision=3),
        put(2, b"a", mod_revision=3),
        (revision_key(2), b"\xff"),
        (revision_key(2**63), b""),
        (revision_key(2) + b"x", b""),
    ],
)
def test_impossible_change_is_refused(change: tuple[bytes, bytes]) -> None:
    with pytest.raises(BackupDamaged, match="corrupt at byte"):
        revision_of(key=[change])


@pytest.mark.parametrize(("lease", "ttl_seconds"), [(0, 5), (7, 0), (7, 2**62)])
def test_impossible_lease_is_refused(lease: int, ttl_seconds: int) -> None:
    item = lease.to_bytes(8), lease_pb2.Lease(ID=lease, TTL=ttl_seconds).SerializeToString()
    with pytest.raises(BackupDamaged, match="a lease has an invalid id or TTL"):
        list(opened(lease=[item]).leases())


@pytest.mark.parametrize("item", [(b"authEnabled", b"\x03"), (b"authEnablee", b"\x01")])
def test_damage_does_not_disable_auth(item: tuple[bytes, bytes]) -> None:
    with pytest.raises(BackupDamaged, match="authentication setting is invalid"):
        opened(auth=[item]).is_auth_enabled()


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({"password": HASH}, HASH.decode()),
        ({"password": HASH, "options": {"no_password": True}}, ""),
        ({"password": b"$argon2id$v=19$c2FsdA$aGFzaA"}, "$argon2id$v=19$c2FsdA$aGFzaA"),
        ({"password": b"plain text"}, ""),
    ],
)
def test_user_keeps_only_a_password_that_can_be_checked(fields: dict, expected: str) -> None:
    user = auth_pb2.User(name=b"a", roles=["r"], **fields).SerializeToString()
    assert dict(opened(authUsers=[(b"a", user)]).users()) == {"a": User(expected, ("r",))}


def test_permissions_that_grant_nothing_are_left_out() -> None:
    permissions = [
        {"key": b"", "range_end": b"\x00"},
        {"key": b"b", "range_end": b"a"},
        {"key": b"a", "permType": 3},
        {"key": b"k", "range_end": b"\x00", "permType": "WRITE"},
    ]
    role = auth_pb2.Role(name=b"r", keyPermission=permissions).SerializeToString()
    assert dict(opened(authRoles=[(b"r", role)]).roles()) == {"r": Role((Permission(Access.WRITE, b"k", b"\x00"),))}


def test_name_that_is_not_utf8_is_named() -> None:
    with pytest.raises(BackupDamaged, match=r"xff' is not UTF-8"):
        list(opened(authRoles=[(b"\xff", auth_pb2.Role(name=b"\xff").SerializeToString())]).roles())
