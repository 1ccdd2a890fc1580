"""etcd's clients in four languages, on Meteora and on etcd. Both must give exactly the outcomes that are written here.

A program finds `ca.pem`, `client.pem` and `client.key` in its working directory, and ENDPOINTS, LOGIN and PASSWORD in
its environment. It reads one step from each line, and prints one line: `ok`, a result, or `error: ` and a message.

    put KEY VALUE
    get KEY REVISION        the value; revision 0 is the latest
    swap KEY OLD NEW        a transaction that puts NEW if it finds OLD, and else reads the key
    fill FIRST END          a transaction that puts these numbers as keys below ann/r/, each with 1,000 bytes
    range                   reads all of ann/r/ in one response, and counts the keys with the right place and value
    watch REVISION          starts to watch ann/w/
    events                  the next response of the latest watch
    lease KEY SECONDS       puts the key with a lease that is kept alive
    revoke                  ends that lease
    abandon KEY SECONDS     puts the key with a lease that nobody renews
    lock                    takes ann/lock
    contend                 a rival with a lease of its own asks for ann/lock
    unlock                  gives the lock up, and waits until the rival has it

Go's program has two more:

    fleet COUNT             so many further clients connect, and watch ann/w/
    fleet-events            the next response of each, counted by content
"""

import os
import re
import select
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial

import grpc
import pytest
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, load_pem_private_key

from meteora.pb.etcd import rpc_pb2 as pb
from meteora.pb.etcd.rpc_pb2_grpc import AuthStub, KVStub, LeaseStub
from tests.cluster.processes import ROOT
from tests.foreign.clients.stores import PATIENCE_SECONDS, Etcd, Meteora, Store
from tests.polling import wait_until

pytestmark = pytest.mark.timeout(900)

BUILT = ROOT / "build" / "clients"
COMMANDS = {
    "go": [BUILT / "go" / "story"],
    "node": ["node", BUILT / "node" / "story.js"],
    "java": ["java", "-XX:TieredStopAtLevel=1", "-cp", f"{BUILT}/java/classes:{BUILT}/java/dependency/*", "Story"],
    "rust": [BUILT / "rust" / "debug" / "story"],
}

LANGUAGES = os.environ.get("CLIENTS", "").split() or list(COMMANDS)

LEASE_SECONDS = 60
"""Longer than a restart takes on a busy machine."""

TOKEN_SECONDS = 4

COMPACTED = "error: etcdserver: mvcc: required revision has been compacted"
INVALID_TOKEN = "error: etcdserver: invalid auth token"


class Program:
    """A client of the user ann."""

    def __init__(self, stack: ExitStack, store: Store, language: str, identity: str) -> None:
        by_password = identity == "password"
        pair = store.authority.issue("client", common_name=None if by_password else "ann")
        # Java reads keys only as PKCS #8.
        key = load_pem_private_key(pair.key.read_bytes(), None)
        pair.key.write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
        login = "ann" if by_password else ""
        endpoints = ",".join(f"https://{address}" for address in store.addresses)
        environment = {"PATH": os.environ["PATH"], "ENDPOINTS": endpoints, "LOGIN": login, "PASSWORD": login}
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "bufsize": 0}
        self._process = subprocess.Popen(COMMANDS[language], cwd=pair.key.parent, env=environment, **pipes)
        stack.enter_context(self._process)
        stack.callback(self._process.kill)
        # Go's client logs in before each stream. If etcd's leader dies meanwhile, the watch often ends for good with
        # "leader changed". So that client is paused during etcd's faults. No client is spared on Meteora.
        self._is_spared = isinstance(store, Etcd) and language == "go" and by_password

    def live_through(self, fault: Callable[[], None]) -> None:
        if self._is_spared:
            self._process.send_signal(signal.SIGSTOP)
        fault()
        self._process.send_signal(signal.SIGCONT)

    def __call__(self, step: str) -> str:
        """Return the outcome. Of an error that quotes the server, only the quotation stays."""
        self._process.stdin.write(f"{step}\n".encode())
        assert select.select([self._process.stdout], [], [], PATIENCE_SECONDS)[0], f"no outcome of `{step}`"
        outcome = self._process.stdout.readline().decode().strip()
        print(f"{time.strftime('%X')} {step}: {outcome}")
        return re.sub(r"^error: .*?(etcdserver: [a-z: ]*[a-z]).*", r"error: \1", outcome)


@pytest.fixture
def stack() -> Iterator[ExitStack]:
    with ExitStack() as running:
        yield running


@pytest.fixture(params=[Meteora, Etcd], ids=["on_meteora", "on_etcd"])
def new_store(request, stack, tmp_path, free_port) -> Callable[..., Store]:
    return partial(request.param, stack, tmp_path, free_port)


def wait_for_renewal(store: Store, key: str) -> None:
    """Wait until the time that the key's lease has left rises."""
    (pair,) = store.call(KVStub, "Range", pb.RangeRequest(key=key.encode())).kvs
    left = []

    def has_risen() -> bool:
        time.sleep(0.5)  # Each look is a handshake.
        left.append(store.call(LeaseStub, "LeaseTimeToLive", pb.LeaseTimeToLiveRequest(ID=pair.lease)).TTL)
        return left[-1] > min(left)

    wait_until(has_risen, f"the lease of {key} is renewed", LEASE_SECONDS)


def lock_queue(store: Store) -> list[int]:
    """Return the revisions that created the lock's keys. The first is the holder's."""
    found = store.call(KVStub, "Range", pb.RangeRequest(key=b"ann/lock", range_end=b"ann/locl"))
    return sorted(pair.create_revision for pair in found.kvs)


def let_tokens_expire(store: Store) -> None:
    """A use would prolong a token. So this waits, and then shows that a token younger than the program's has ended."""
    token = store.call(AuthStub, "Authenticate", pb.AuthenticateRequest(name="ann", password="ann")).token
    time.sleep(2 * TOKEN_SECONDS)
    for member in range(len(store.addresses)):
        with pytest.raises(grpc.RpcError, match="invalid auth token"):
            store.call(KVStub, "Range", pb.RangeRequest(key=b"ann/a"), member, metadata=[("token", token)])


@pytest.mark.parametrize("identity", ["certificate", "password"])
@pytest.mark.parametrize("language", LANGUAGES)
def test_client_works_through_faults(new_store, language, identity, stack):
    store = new_store(token_seconds=None)
    do = Program(stack, store, language, identity)
    first = store.put("ann/a", "1")

    assert do("swap ann/a 1 2") == "ok"
    assert do("swap ann/a 1 3") == "found 2"
    assert do(f"get ann/a {first}") == "1"
    assert do("put bob/a 1") == "error: etcdserver: permission denied"
    # 3 MB: most libraries take up to 4 MiB in a response.
    for start in range(0, 3000, 125):
        assert do(f"fill {start} {start + 125}") == "ok"
    assert do("range") == "3000 of 3000 right"
    assert do("watch 0") == "ok"
    assert do(f"lease ann/w/kept {LEASE_SECONDS}") == "ok"
    assert do("events") == "PUT ann/w/kept=leased"
    assert do("lock") == "ok"
    (holder,) = lock_queue(store)

    do.live_through(store.kill_leader)
    store.put("ann/w/a", "after-the-kill")
    assert do("events") == "PUT ann/w/a=after-the-kill"
    assert do("swap ann/a 2 3") == "ok"
    assert do("range") == "3000 of 3000 right"

    do.live_through(store.restart_all)
    store.put("ann/w/a", "after-the-restart")
    assert do("events") == "PUT ann/w/a=after-the-restart"
    assert do("swap ann/a 3 4") == "ok"
    assert do("range") == "3000 of 3000 right"
    wait_for_renewal(store, "ann/w/kept")
    assert do("contend") == "kept out"
    # Node's library has no queue: its rival is refused, and tries again.
    wait_until(lambda: language == "node" or len(lock_queue(store)) == 2, "the rival waits", PATIENCE_SECONDS)
    assert lock_queue(store)[0] == holder
    assert do("unlock") == "ok"

    store.call(KVStub, "Compact", pb.CompactionRequest(revision=store.put("ann/b", "1")))
    assert do("revoke") == "ok"
    assert do("events") == "DELETE ann/w/kept="
    assert do("abandon ann/w/brief 5") == "ok"
    assert do("events") == "PUT ann/w/brief=leased"
    assert do("events") == "DELETE ann/w/brief="
    assert do(f"get ann/a {first}") == COMPACTED
    assert do(f"watch {first}") == "ok"
    # The server sends only a revision, for which each library has its own words.
    assert do("events") == {"node": "error: Watcher canceled:", "rust": "error: compacted"}.get(language, COMPACTED)
    assert do("get ann/a 0") == "4"


@pytest.mark.parametrize("language", LANGUAGES)
def test_client_meets_an_expired_token(new_store, language, stack):
    """The client has no open stream, because that would keep its token alive on Meteora."""
    store = new_store(token_seconds=TOKEN_SECONDS)
    do = Program(stack, store, language, "password")
    assert do("put ann/a 1") == "ok"
    let_tokens_expire(store)
    assert do("swap ann/a 1 2") == "ok"
    let_tokens_expire(store)
    assert do("get ann/a 0") == "2"
    let_tokens_expire(store)
    if language in ("node", "rust"):
        # These libraries log in again only for calls with a single response.
        assert do("watch 0") == INVALID_TOKEN
        assert do("get ann/a 0") == "2"
    if language == "node":
        return  # After a refused watch, this library never sends another.
    if isinstance(store, Etcd):
        # etcd sometimes refuses a watch whose token another member has just issued.
        wait_until(lambda: do("watch 0") == "ok", "etcd takes the watch", PATIENCE_SECONDS)
    else:
        assert do("watch 0") == "ok"
    assert do("put ann/w/a 1") == "ok"
    assert do("events") == "PUT ann/w/a=1"


if "go" in LANGUAGES:

    def test_fleet_of_go_clients_keeps_its_watches(new_store, stack):
        """Each client logs in before it opens its stream again, so all log in at once, and before there is a leader."""
        store = new_store(token_seconds=None)
        do = Program(stack, store, "go", "password")
        for _ in range(10):
            assert do("fleet 10") == "ok"
        for fault in (store.kill_leader, store.restart_all):
            do.live_through(fault)
            store.put("ann/w/a", fault.__name__)
            assert do("fleet-events") == f"map[PUT ann/w/a={fault.__name__}:100]"
