"""The blocking client's leases, locks and leaders: how threads learn what happens to them."""

import gc
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from itertools import count

import pytest

from meteora.client import Client, LeaseLost, LockBusy, LockLost, OutcomeUnknown
from meteora.errors import NotApplied
from tests.client.conftest import PATIENT_SECONDS
from tests.unit.client.interruptions import Interrupted, fail, interrupt


@pytest.fixture
def client(endpoints):
    with Client(endpoints, timeout_seconds=PATIENT_SECONDS) as client:
        yield client
    assert [thread for thread in threading.enumerate() if thread.name == "meteora client"] == []


@pytest.fixture
def guards_at_once(monkeypatch):
    monkeypatch.setattr("meteora.client.recipes.lock.GUARD_SECONDS", 0.0)


def test_key_ends_with_the_block_of_its_lease(client):
    with client.lease() as lease:
        client.put("threads/leased", "", lease=lease)
        lease.check()
        assert not lease.lost.is_set()
    assert lease.lost.is_set()
    assert client.get("threads/leased") is None
    with pytest.raises(LeaseLost):
        client.put("threads/leased", "", lease=lease)


def test_one_thread_at_a_time_has_a_lock(client):
    inside = threading.Semaphore(1)

    def work():
        with client.lock("threads/lock") as lock:
            assert inside.acquire(blocking=False)
            lock.update("threads/count", lambda old: str(int(old or 0) + 1))
            inside.release()

    with ThreadPoolExecutor(5) as pool:
        for done in [pool.submit(work) for _ in range(10)]:
            done.result()
    assert client.get("threads/count") == b"10"


def test_thread_learns_that_its_lock_is_lost(client, guards_at_once):
    def hold():
        with client.lock("threads/lost") as lock:
            client.delete(lock.key)
            assert lock.lost.wait(PATIENT_SECONDS)
            for use in (lock.check, lambda: lock.put("threads/late", "")):
                with pytest.raises(LockLost):
                    use()

    with pytest.raises(LockLost, match="its key was deleted"):
        hold()
    assert client.get("threads/late") is None


@pytest.mark.parametrize(("kind", "limit"), [("lock", []), ("read_lock", []), ("semaphore", [2])])
def test_loss_of_a_lock_keeps_the_unknown_outcome_of_its_block(client, guards_at_once, kind, limit):
    def hold():
        with getattr(client, kind)(f"unsure-{kind}", *limit) as lock:
            client.revoke_lease(lock.lease_id)
            assert lock.lost.wait(PATIENT_SECONDS)
            raise OutcomeUnknown("no answer")

    with pytest.raises(OutcomeUnknown, match=r"is lost.*no answer") as raised:
        hold()
    assert isinstance(raised.value, LockLost)
    assert raised.value.lease_id


def test_closed_client_keeps_the_unknown_outcome_of_a_block(client):
    def hold():
        with client.lock("unsure-closed"):
            client.close()
            raise OutcomeUnknown("no answer")

    with pytest.raises(OutcomeUnknown):
        hold()


def test_lock_that_is_held_is_busy_for_another_thread(client):
    busy = client.lock("threads/busy", wait_seconds=0)
    with client.lock("threads/busy"), pytest.raises(LockBusy), busy:
        pass


def test_error_of_a_block_is_raised_as_it_is(client):
    error = ZeroDivisionError("in the block")

    def fail():
        with client.lock("threads/error"):
            raise error

    with pytest.raises(ZeroDivisionError) as raised:
        fail()
    assert raised.value is error
    assert client.leader("threads/error") is None


def test_leader_takes_a_number_as_its_text(client):
    with client.lock("4711") as lock:
        assert client.leader(4711).key == lock.key


def test_interrupted_client_leaves_the_queue_of_a_lock(endpoints, client, interrupts_are_heeded):
    def wait():
        with Client(endpoints) as other:
            interrupter.start()
            with other.lock("threads/interrupt"):
                raise AssertionError

    def interrupt_once_waiting():
        while len(client.entries("threads/interrupt/")) < 2:
            pass
        signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)

    interrupter = threading.Thread(target=interrupt_once_waiting)
    with client.lock("threads/interrupt") as lock:
        with pytest.raises(KeyboardInterrupt):
            wait()
        interrupter.join()
        assert [entry.key for entry in client.entries("threads/interrupt/")] == [lock.key]


def test_leader_that_lost_its_term_is_elected_again(client, guards_at_once):
    fences = []

    def act(term):
        fences.append(term.fence)
        if len(fences) == 1:
            client.delete(term.key)
            assert term.lost.wait(PATIENT_SECONDS)
        return "done"

    assert client.lead("threads/leader", act) == "done"
    assert fences == sorted(set(fences))


def test_leader_refuses_a_coroutine_that_would_run_after_its_term(client):
    async def act(_): ...

    with pytest.raises(TypeError, match="AsyncClient"):
        client.lead("threads/coroutine", act)


def test_leader_refuses_a_generator_function(client):
    def act(_):
        yield

    with pytest.raises(TypeError, match="after its term"):
        client.lead("threads/generator", act)


def test_closed_client_gives_its_locks_back(endpoints, client):
    other = Client(endpoints)
    holding = other.lock("threads/closed")
    lock = holding.__enter__()
    other.close()
    assert lock.lost.is_set()
    with client.lock("threads/closed", wait_seconds=PATIENT_SECONDS):
        pass


def test_watch_says_that_its_client_was_closed(endpoints):
    client = Client(endpoints)
    closing = threading.Thread(target=client.close)

    def watch():
        with client.watch("a") as changes:
            closing.start()
            with pytest.raises(NotApplied, match="this client is closed"):
                next(changes)

    with pytest.raises(NotApplied, match="this client is closed"):
        watch()
    closing.join()


def test_mirror_follows_for_all_threads(client):
    with client.mirror("threads/settings/") as settings:
        client.put("threads/settings/a", "1")
        state = settings.until(lambda state: "a" in state, wait_seconds=PATIENT_SECONDS)
        assert (settings["a"].text, list(settings), settings.now is state) == ("1", ["a"], True)
        assert [list(each) for each in settings.states(wait_seconds=0.05)] == [["a"]]
        with pytest.raises(TimeoutError):
            settings.until(lambda state: len(state) == 2, wait_seconds=0.05)


@pytest.mark.parametrize("view", ["items", "values"])
def test_iteration_of_a_mirror_outlasts_a_delete(client, view):
    for key in "ab":
        client.put(f"threads/view/{key}", "")
    with client.mirror("threads/view/") as mirror:
        found = iter(getattr(mirror, view)())
        next(found)
        client.delete("threads/view/b")
        mirror.until(lambda state: "b" not in state)
        assert len(list(found)) == 1


def test_announced_key_is_there_while_the_block_runs(client):
    with client.announce("threads/alive", "1") as announcement:
        announcement.set("2")
        assert client.get("threads/alive") == b"2"
    assert client.get("threads/alive") is None


def test_job_is_deleted_once_it_is_done(client):
    client.put("threads/jobs/1", "x")
    with pytest.raises(ZeroDivisionError), client.take("threads/jobs/") as job:
        raise ZeroDivisionError
    with client.take("threads/jobs/") as job:
        job.put(job.item.key, "half done")
        job.put("threads/done", job.item.text)
    assert (client.entries("threads/jobs/"), client.get("threads/done")) == ([], b"x")


def test_exit_of_a_worker_gives_its_job_back_without_a_pause(client):
    key = client.enqueue("threads/exits/", "x")
    with pytest.raises(SystemExit), client.take("threads/exits/"):
        sys.exit()
    assert [entry.key for entry in client.entries("threads/exits/") if not entry.lease_id] == [key]
    assert not any(entry.value for entry in client.entries("threads/exits/.claims/"))


def run_apart(program, endpoints, first=""):
    """Run a program with a `client` apart from the process of the tests, which has threads of its own."""
    program = f"""
{first}
import os, sys
from meteora.client import Client
client = Client({endpoints!r}, timeout_seconds=30)
{program}
client.close()
"""
    # Python 3.12 and later warn of any fork beside threads.
    command = [sys.executable, "-W", "error", "-W", "ignore:This process:DeprecationWarning", "-c", program]
    done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENT_SECONDS, check=False)
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout


def test_child_process_leaves_the_locks_of_its_parent_alone(endpoints, client):
    program = """
with client.lock("forks/parent") as lock:
    child = os.fork()
    if child == 0:
        with client.lock("forks/child") as own:
            own.put("forks/value", "child")
        sys.exit(7)
    status = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    lock.put("forks/status", str(status))
"""
    run_apart(program, endpoints)
    assert (client.get("forks/value"), client.get("forks/status")) == (b"child", b"7")


@pytest.mark.parametrize(
    ("context", "use", "message"),
    [
        ("lock('forks/a')", "held.check()", "LockLost: lock forks/a is lost: it belongs to the process that forked"),
        ("lock('forks/b')", "held.put('forks', '')", "LockLost: lock forks/b is lost: it belongs to the process"),
        ("lock('forks/c')", "held.lost.wait(30) and print('lost')", "lost"),
        ("mirror('forks/')", "len(held)", "RuntimeError: this mirror belongs to the process that forked this one"),
        ("watch('forks')", "next(held)", "RuntimeError: this watch belongs to the process that forked this one"),
    ],
    ids=["check", "write", "lost", "mirror", "watch"],
)
def test_child_process_is_not_in_the_block_of_its_parent(endpoints, context, use, message):
    program = f"""
with client.{context} as held:
    if (child := os.fork()) == 0:
        try:
            {use}
        except Exception as error:
            print(f"{{type(error).__name__}}: {{error}}")
        sys.stdout.flush()
        os._exit(0)
    os.waitpid(child, 0)
"""
    assert run_apart(program, endpoints).startswith(message)


def test_timers_run_while_the_clock_is_frozen(endpoints):
    program = """
with client.lock("frozen/lock", ttl_seconds=600), client.shared("frozen/state/") as shared:
    client.put("frozen/other", "")
    print(shared.run(dict))
    with client.watch("frozen/quiet", wait_seconds=0.01) as changes:
        print(list(changes))
"""
    assert run_apart(program, endpoints, first="import time; time.monotonic = lambda: 1.0") == "{}\n[]\n"


def test_lock_is_not_held_after_its_block(client):
    with client.lock("locks/a") as lock:
        lock.check()
    with pytest.raises(LockLost, match="locks/a is lost: its block has ended"):
        lock.check()


@pytest.mark.parametrize("begin", [lambda client: client.lock("locks/a"), lambda client: client.watch("a")])
def test_closed_client_begins_no_block(endpoints, begin):
    client = Client(endpoints)
    client.close()
    with pytest.raises(NotApplied, match="this client is closed"), begin(client):
        pass


def test_lock_has_its_lease(client):
    with client.lock("threads/lease") as lock:
        assert lock.lease.lease_id == lock.lease_id
    assert lock.lease.lost.is_set()


def test_kept_handle_is_free_after_any_interruption(client):
    def hold():
        with handle as lock:
            lock.lost.wait(0)

    handle, errors = client.lock("interrupted", ttl_seconds=600, wait_seconds=PATIENT_SECONDS), []
    gc.collect()  # Or the interruption may hit the finalizer of an earlier test's client.
    for point in count(1):
        try:
            if not interrupt(hold, fail, point):
                break
        except Interrupted as error:
            errors.append(error)  # A kept traceback must keep no lock.
    assert len(errors) > 50


def test_wait_for_a_busy_mirror_ends_in_time(client):
    changes = iter(range(1000))

    def change(state):
        client.put("threads/busy-mirror/a", str(next(changes)))
        mirror.next_state(state)

    with client.mirror("threads/busy-mirror/") as mirror, pytest.raises(TimeoutError):
        mirror.until(change, wait_seconds=0.01)


def test_lock_uses_the_members_that_a_put_has_learned(endpoints, free_port):
    with Client(f"127.0.0.1:{free_port()}", timeout_seconds=PATIENT_SECONDS) as client:
        members = dict(enumerate(endpoints.split(","), 1))
        client._calls.routes.learn(members[1], members, 0)
        with client.lock("threads/learned"):
            pass


def test_greenlets_of_several_clients_share_a_lock(endpoints, client):
    program = """
import asyncio, copy
with client.lock("greenlets/before the first hub"):
    pass
def work():
    with copy.copy(client) as own, own.lock("greenlets/lock") as lock:
        assert asyncio._get_running_loop() is None
        seen = own.get("greenlets/count") or b""
        assert not lock.lost.wait(0.01)
        own.put("greenlets/count", seen + b"x")
gevent.joinall([gevent.spawn(work) for _ in range(3)], raise_error=True)
"""
    run_apart(program, endpoints, first="import gevent.monkey; gevent.monkey.patch_all()")
    assert client.get("greenlets/count") == b"xxx"


@pytest.mark.parametrize(
    ("call", "printed"), [("get('threads/never')", "None\n"), ("lock('threads/last').acquire()", "RuntimeError\n")]
)
def test_use_in_a_finalizer_does_not_hang_the_exit(endpoints, call, printed):
    program = f"""
class Last:
    def __del__(self):
        try:
            print(client.{call})
        except RuntimeError:
            print("RuntimeError")
last = Last()
client.get("threads/never")
sys.exit()
"""
    assert run_apart(program, endpoints, "import warnings; warnings.simplefilter('ignore', ResourceWarning)") == printed
