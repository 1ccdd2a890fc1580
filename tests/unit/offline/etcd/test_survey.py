"""The digests and the obstacles of a database of etcd."""

from io import BytesIO

from meteora.config import MAX_KEY_BYTES
from meteora.offline.etcd.bolt import Bolt
from meteora.offline.etcd.survey import Survey
from meteora.pb.etcd.auth_pb2 import User
from tests.unit.offline.etcd.files import Items, database_of, delete, put


def survey_of(**buckets: Items) -> Survey:
    return Survey(Bolt(BytesIO(database_of(**buckets))), lambda _: None)


def test_digest_depends_only_on_the_keys_at_its_revision() -> None:
    whole = survey_of(key=[put(2, b"a"), put(3, b"b"), put(4, b"a", b"1"), delete(5, b"b"), put(6, b"c")])
    assert len({whole.keys_at(revision) for revision in range(1, 7)}) == 6
    assert whole.keys_at(5) == survey_of(key=[put(4, b"a", b"1")]).keys_at(5)
    assert whole.keys_at(5) != survey_of(key=[put(4, b"a", b"9")]).keys_at(5)


def test_digest_of_rights_has_roles_and_no_salts() -> None:
    def rights(salt: bytes, role: str) -> int:
        user = User(name=b"u", password=b"$2a$10$" + salt * 53, roles=[role])
        return survey_of(authUsers=[(b"u", user.SerializeToString())]).report_at(1).digests.rights

    assert rights(b"a", "app") == rights(b"b", "app") != rights(b"a", "root")


def test_long_key_is_an_obstacle_until_it_is_deleted() -> None:
    longest = b"k" * MAX_KEY_BYTES
    changes = [put(2, longest), put(3, longest + b"k"), delete(4, longest + b"k")]
    assert [len(survey_of(key=changes[:count]).obstacles) for count in (1, 2, 3)] == [0, 1, 0]
