"""etcd's Auth service by what its clients rely on. A: auth."""

import bcrypt
import pytest

from meteora.client import Client
from meteora.migrate.targets import MeteoraTarget
from meteora.pb.etcd import lock_pb2
from meteora.pb.etcd import rpc_pb2 as pb
from meteora.pb.etcd.auth_pb2 import Permission
from meteora.pb.etcd.lock_pb2_grpc import LockStub
from meteora.pb.etcd.rpc_pb2_grpc import AuthStub, ClusterStub, KVStub, LeaseStub, MaintenanceStub
from tests.etcd.test_copying import copied
from tests.etcd.test_gateway import Http, b64
from tests.etcd.test_kv import refusal
from tests.polling import wait_until
from tests.server.served import CALL_SECONDS, served_cluster

NO_USER = ("INVALID_ARGUMENT", "etcdserver: user name is empty")
DENIED = ("PERMISSION_DENIED", "etcdserver: permission denied")
NEEDED = ("INVALID_ARGUMENT", "etcdserver: invalid auth management")


def precondition(text):
    return "FAILED_PRECONDITION", f"etcdserver: {text}"


class Caller:
    """A user, or nobody."""

    def __init__(self, node, name="", password=""):
        channel = node.channel
        self.stubs = [stub(channel) for stub in (AuthStub, KVStub, ClusterStub, MaintenanceStub, LeaseStub)]
        self.metadata = ()
        if name:
            self.metadata = (("token", self.ask("Authenticate", name=name, password=password).token),)

    def ask(self, method, **fields):
        (call,) = (getattr(stub, method) for stub in self.stubs if hasattr(stub, method))
        name = {"Compact": "Compaction"}.get(method, method)
        prefix = "Auth" if method.startswith(("User", "Role")) else ""
        request = getattr(pb, f"{prefix}{name}Request")(**fields)
        return call(request, timeout=CALL_SECONDS, metadata=self.metadata)

    def refusal(self, method, **fields):
        return refusal(self.ask, method, **fields)


@pytest.fixture
def node(tmp_path, free_port):
    with served_cluster(tmp_path, free_port, 1) as cluster:
        (node,) = cluster.nodes
        yield node


@pytest.fixture
def root(node):
    """Root, while auth is enabled. Alice may read and write what begins with a."""
    anybody = Caller(node)
    for name in ("root", "alice"):
        anybody.ask("UserAdd", name=name, password=f"{name}'s")
    anybody.ask("UserGrantRole", user="root", role="root")
    anybody.ask("RoleAdd", name="hers")
    anybody.ask("RoleGrantPermission", name="hers", perm=Permission(permType="READWRITE", key=b"a", range_end=b"b"))
    anybody.ask("UserGrantRole", user="alice", role="hers")
    anybody.ask("AuthEnable")
    return Caller(node, "root", "root's")


@pytest.fixture
def alice(node, root):
    return Caller(node, "alice", "alice's")


def test_tokens_are_ignored_while_auth_is_disabled(node):
    anybody = Caller(node)
    assert anybody.refusal("Authenticate", name="root") == precondition("authentication is not enabled")
    anybody.metadata = (("token", "none"),)
    anybody.ask("Put", key=b"a")
    assert not anybody.ask("AuthStatus").enabled


def test_auth_is_enabled_as_etcdctl_does_it(node):
    anybody = Caller(node)
    assert anybody.refusal("AuthEnable") == precondition("root user does not exist")
    anybody.ask("UserAdd", name="root", password="secret")
    assert anybody.refusal("AuthEnable") == precondition("root user does not have root role")
    anybody.ask("RoleAdd", name="root")
    assert anybody.refusal("RoleAdd", name="root") == precondition("role name already exists")
    anybody.ask("UserGrantRole", user="root", role="root")
    anybody.ask("AuthEnable")
    assert anybody.ask("AuthStatus").enabled


def test_login_gives_the_token_of_a_user(node, root):
    failed = ("INVALID_ARGUMENT", "etcdserver: authentication failed, invalid user ID or password")
    assert root.refusal("Authenticate", name="root", password="wrong") == failed
    assert root.refusal("Authenticate", name="nobody", password="") == failed
    nobody = Caller(node)
    assert nobody.refusal("Range", key=b"a") == NO_USER
    nobody.metadata = (("token", "none"),)
    assert nobody.refusal("Range", key=b"a") == ("UNAUTHENTICATED", "etcdserver: invalid auth token")
    assert root.ask("Range", key=b"a").count == 0


def test_roles_permit_whole_ranges_of_keys(alice):
    alice.ask("Put", key=b"ab", prev_kv=True)
    assert alice.ask("Range", key=b"a", range_end=b"b").count == 1
    assert alice.refusal("Range", key=b"a", range_end=b"c") == DENIED
    assert alice.refusal("Put", key=b"b") == DENIED


def test_lock_needs_access_to_its_name(node, alice):
    locks, options = LockStub(node.channel), {"metadata": alice.metadata, "timeout": CALL_SECONDS}
    assert locks.Lock(lock_pb2.LockRequest(name=b"a"), **options).key.startswith(b"a/")
    assert refusal(locks.Lock, lock_pb2.LockRequest(name=b"b"), **options) == DENIED
    assert refusal(locks.Unlock, lock_pb2.UnlockRequest(key=b"b/1"), **options) == DENIED


@pytest.mark.parametrize(
    ("method", "fields"),
    [
        ("AuthDisable", {}),
        ("UserList", {}),
        ("UserGet", {"name": "root"}),
        ("RoleList", {}),
        ("RoleGet", {"role": "root"}),
        ("RoleAdd", {"name": "more"}),
        ("MemberRemove", {"ID": 1}),
        ("Compact", {"revision": 1}),
        ("Defragment", {}),
        ("Hash", {}),
        ("HashKV", {}),
        ("MoveLeader", {"targetID": 1}),
        ("Downgrade", {}),
        ("Alarm", {"action": "DEACTIVATE"}),
    ],
)
def test_only_root_administers(alice_of_all_tests, method, fields):
    assert alice_of_all_tests.refusal(method, **fields) == DENIED


@pytest.fixture(scope="module")
def alice_of_all_tests(tmp_path_factory, free_port):
    """A user without the role root. No test changes anything here."""
    with served_cluster(tmp_path_factory.mktemp("auth"), free_port, 1) as cluster:
        (node,) = cluster.nodes
        with Client(node.config.kv_address) as anybody:
            for name in ("root", "alice"):
                anybody.add_user(name, f"{name}'s")
            anybody.grant_role("root", "root")
            anybody.enable_users()
        yield Caller(node, "alice", "alice's")


def test_any_user_may_look_at_the_cluster_and_at_itself(alice_of_all_tests):
    alice = alice_of_all_tests
    assert alice.ask("Status").leader == 1
    assert len(alice.ask("MemberList").members) == 1
    assert len(alice.ask("Alarm").alarms) == 0
    assert alice.ask("LeaseGrant", TTL=60).TTL == 60
    assert list(alice.ask("UserGet", name="alice").roles) == []


def test_root_stays_while_auth_is_enabled(root):
    assert root.refusal("UserDelete", name="root") == NEEDED
    assert root.refusal("UserRevokeRole", name="root", role="root") == NEEDED
    assert root.refusal("RoleDelete", role="root") == NEEDED
    root.ask("AuthDisable")
    root.ask("UserRevokeRole", name="root", role="root")
    root.ask("UserDelete", name="root")


def test_role_root_exists_once_it_was_added(node):
    anybody = Caller(node)
    anybody.ask("UserAdd", name="root", password="secret")
    anybody.ask("UserGrantRole", user="root", role="root")
    assert list(anybody.ask("RoleList").roles) == []
    assert anybody.refusal("RoleDelete", role="root") == precondition("role name not found")
    anybody.ask("RoleAdd", name="root")
    anybody.ask("RoleGrantPermission", name="root", perm=Permission(permType="READWRITE", key=b"a"))
    assert len(anybody.ask("RoleGet", role="root").perm) == 1
    anybody.ask("RoleDelete", role="root")
    assert list(anybody.ask("RoleList").roles) == []


def test_users_and_roles_are_refused_in_the_words_of_etcd(node):
    anybody = Caller(node)
    anybody.ask("UserAdd", name="a", password="secret")
    anybody.ask("RoleAdd", name="r")
    assert anybody.refusal("UserAdd", name="") == NO_USER
    assert anybody.refusal("UserAdd", name="a") == precondition("user name already exists")
    assert anybody.refusal("UserGet", name="b") == precondition("user name not found")
    assert anybody.refusal("UserChangePassword", name="b", password="x") == precondition("user name not found")
    assert anybody.refusal("UserGrantRole", user="a", role="s") == precondition("role name not found")
    assert anybody.refusal("UserRevokeRole", name="a", role="r") == precondition("role is not granted to the user")
    assert anybody.refusal("RoleAdd", name="") == ("INVALID_ARGUMENT", "etcdserver: role name is empty")
    assert anybody.refusal("RoleAdd", name="r") == precondition("role name already exists")
    assert anybody.refusal("RoleGet", role="root") == precondition("role name not found")
    assert anybody.refusal("RoleGrantPermission", name="r") == ("INVALID_ARGUMENT", "etcdserver: permission not given")
    missing = precondition("permission is not granted to the role")
    assert anybody.refusal("RoleRevokePermission", role="r", key=b"a") == missing


def test_role_is_granted_twice_without_an_error(node):
    anybody = Caller(node)
    anybody.ask("UserAdd", name="a", password="secret")
    anybody.ask("RoleAdd", name="r")
    for _ in range(2):
        anybody.ask("UserGrantRole", user="a", role="r")
    assert list(anybody.ask("UserGet", name="a").roles) == ["r"]


def test_users_of_one_api_are_those_of_the_other(node):
    anybody = Caller(node)
    with Client(node.config.kv_address) as client:
        client.add_user("a", "secret")
        client.add_role("r")
        client.grant_role("a", "r")
        assert list(anybody.ask("UserGet", name="a").roles) == ["r"]
        anybody.ask("UserDelete", name="a")
        anybody.ask("RoleDelete", role="r")
        assert (client.users(), client.roles()) == ((), ("root",))


def test_token_comes_in_the_authorization_header(node, root):
    web, key = Http(node.config.kv_address), {"key": b64("a")}
    assert web.post("/v3/kv/put", key).json["message"] == NO_USER[1]
    token = web.post("/v3/auth/authenticate", {"name": "root", "password": "root's"}).json["token"]
    for authorization in (token, f"Bearer {token}"):
        assert web.post("/v3/kv/put", key, authorization=authorization).status == 200


def test_copy_logs_in_at_its_source(node, root, tmp_path, free_port):
    root.ask("Put", key=b"a")
    with served_cluster(tmp_path / "copy", free_port, 1) as copy:
        address = copy.nodes[0].config.kv_address
        copied(node.config.kv_address, address, MeteoraTarget, login=("root", "root's"))
        assert Caller(copy.nodes[0]).ask("Range", key=b"a").count == 1


GO_CLIENT = (("client-api-version", "3.7"),)


def test_go_client_can_repeat_a_throttled_login(node, root):
    guesser, go = Caller(node), Caller(node)
    go.metadata = GO_CLIENT

    def refusal_after_guesses(caller):
        refusals = (caller.refusal("Authenticate", name="alice", password="guess") for _ in range(20))
        return next(each for each in refusals if each[0] != "INVALID_ARGUMENT")

    assert refusal_after_guesses(guesser) == ("RESOURCE_EXHAUSTED", "etcdserver: too many requests")
    code, text = refusal_after_guesses(go)
    assert code == "UNAVAILABLE"
    assert text.startswith("can't log in now: too many failed logins")


def test_go_client_can_repeat_a_login_without_a_leader(tmp_path, free_port):
    with served_cluster(tmp_path, free_port, 2, request_timeout_seconds=1) as cluster:
        (left,) = cluster.followers
        cluster.leader.end()
        wait_until(lambda: not left.node.leader_id, "the leader is missed")
        go = Caller(left)
        go.metadata = GO_CLIENT
        code, text = go.refusal("Authenticate", name="alice")
        assert (code, text.split(": ")[:2]) == ("UNAVAILABLE", ["can't log in now", "no leader"])
        go.metadata = (*GO_CLIENT, ("hasleader", "true"))
        assert go.refusal("Authenticate", name="alice") == ("UNAVAILABLE", "etcdserver: no leader")


@pytest.mark.parametrize("password", ["", "ignored"])
def test_hashed_password_replaces_the_password(node, root, password):
    hashed = b64(bcrypt.hashpw(b"new", bcrypt.gensalt(4)).decode())
    root.ask("UserChangePassword", name="alice", password=password, hashedPassword=hashed)
    assert Caller(node, "alice", "new").metadata


def test_malformed_hashed_password_changes_nothing(node, root):
    for hashed in ("not base64", "é", "/w==", b64("$2a$04$short"), b64("$2a$99$" + "." * 53)):
        assert root.refusal("UserChangePassword", name="alice", password="new", hashedPassword=hashed) == NEEDED
    assert Caller(node, "alice", "alice's").metadata
