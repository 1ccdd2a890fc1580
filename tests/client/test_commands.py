"""The commands that need revisions, on a real cluster."""

import json
import signal
import subprocess
import sys
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from meteora import cli
from meteora.client import Client, LockLost
from tests.client.conftest import PATIENT_SECONDS
from tests.polling import wait_until

METEORA = Path(sys.executable).with_name("meteora")


@pytest.fixture
def client(endpoints):
    with Client(endpoints, timeout_seconds=PATIENT_SECONDS) as client:
        yield client


@pytest.fixture
def begin(endpoints, monkeypatch):
    """A function that starts a command."""
    monkeypatch.setenv("METEORA_ENDPOINTS", endpoints)

    @contextmanager
    def running(words):
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        with subprocess.Popen([METEORA, *words], text=True, **pipes) as process:
            try:
                yield process
            finally:
                process.kill()

    with ExitStack() as processes:
        yield lambda *words: processes.enter_context(running(words))


@pytest.fixture
def run(endpoints, monkeypatch, capfd):
    """A function that runs a command in this process, and returns its exit status and what it prints."""
    monkeypatch.setenv("METEORA_ENDPOINTS", endpoints)

    def run(*words):
        status = cli.run(words)
        return status, *capfd.readouterr()

    return run


def test_get_prints_all_keys_with_a_prefix(run, client):
    first, second = client.put("command/get/a", "1"), client.put("command/get/b", "two\nlines")
    lines = f"{first} command/get/a 1\n{second} command/get/b two\\nlines\n"
    assert run("get", "--prefix", "command/get/") == (0, lines, "")
    hint = "--prefix prints the keys that begin with it"
    assert run("get", "command/get/") == (1, "", f"meteora: error: there is no key 'command/get/': {hint}\n")
    assert run("get", "command/get/c") == (1, "", "meteora: error: there is no key 'command/get/c'\n")


def test_delete_removes_all_keys_with_a_prefix(run, client):
    for name in ("a", "b", "c"):
        client.put(f"command/delete/{name}", "1")
    client.put("command/deleted", "1")
    assert run("delete", "--prefix", "command/delete/") == (0, "3\n", "")
    assert [entry.key for entry in client.entries("command/delete")] == ["command/deleted"]


def test_txn_does_all_or_nothing(run, client):
    revision = client.put("command/txn/a", "1")
    words = ("txn", "--if-revision", "command/txn/a", str(revision), "--if-absent", "command/txn/b")
    changes = ("--delete", "command/txn/a", "--put", "command/txn/b", "2")
    assert run(*words, *changes) == (0, "OK\n", "")
    assert [(each.key, each.text) for each in client.entries("command/txn/")] == [("command/txn/b", "2")]
    status, out, err = run(*words, *changes)
    assert (status, out) == (1, "")
    assert err.startswith("meteora: error: nothing was done, because command/txn/a is absent")


def test_compact_removes_history(run, client):
    revision = client.put("command/compact", "1")
    client.put("command/compact", "2")
    assert run("compact", str(revision + 1)) == (0, "OK\n", "")
    status, _, err = run("compact", str(revision))
    assert (status, "required revision has been compacted" in err) == (1, True)


def test_lease_is_listed_and_revoked(run, client):
    def hold():
        with client.lock("command/lease") as lock:
            _, out, _ = run("lease", "list")
            (line,) = [line for line in out.splitlines() if line.endswith(lock.key)]
            assert run("lease", "revoke", line.split()[0]) == (0, "OK\n", "")
            assert client.leader("command/lease") is None
            assert lock.lost.wait(PATIENT_SECONDS)

    with pytest.raises(LockLost):
        hold()
    status, _, err = run("lease", "revoke", "no id")
    assert (status, "is not a lease id" in err) == (2, True)


def test_watch_prints_each_change(interrupts_are_heeded, begin, client):
    first = client.put("command/watch/a", "1")
    text = begin("watch", "--prefix", "command/watch/", "--after", str(first - 1))
    programs = begin("watch", "command/watch/a", "--after", str(first - 1), "-o", "json")
    client.delete("command/watch/a")
    assert [text.stdout.readline() for _ in range(2)] == [
        f"{first} put command/watch/a 1\n",
        f"{first + 1} delete command/watch/a\n",
    ]
    assert [json.loads(programs.stdout.readline()) for _ in range(2)] == [
        {"revision": first, "key": "command/watch/a", "value": "1"},
        {"revision": first + 1, "key": "command/watch/a"},
    ]
    text.send_signal(signal.SIGINT)
    assert text.wait(PATIENT_SECONDS) == 130


def test_lock_runs_a_command_while_it_is_held(begin, run, client):
    holder = begin("lock", "--value", "me", "command/lock", "sh", "-c", "echo $METEORA_FENCE; read line; exit 7")
    fence = int(holder.stdout.readline())
    entry = client.leader("command/lock")
    assert (entry.created, entry.text) == (fence, "me")
    status, _, err = run("lock", "--wait", "0", "command/lock", "true")
    assert (status, err.startswith("meteora: error: lock command/lock is held by ")) == (1, True)


def test_lock_has_the_exit_status_of_its_command(run):
    assert run("lock", "command/status", "sh", "-c", "exit 7") == (7, "", "")
    assert run("lock", "command/status", "--", "sh", "-c", "exit 7") == (7, "", "")
    assert run("lock", "command/status", "sh", "-c", "kill -9 $$")[0] == 128 + 9
    status, _, err = run("lock", "command/status", "no such command")
    assert (status, err) == (1, "meteora: error: no such command can't be run: No such file or directory\n")


def test_command_is_ended_with_its_lock(begin, client):
    script = "trap 'echo ended; exit' TERM; echo; while :; do sleep 0.01; done"
    holder = begin("lock", "command/lost", "sh", "-c", script)
    holder.stdout.readline()
    client.revoke_lease(client.leader("command/lost").lease_id)
    out, err = holder.communicate(timeout=PATIENT_SECONDS)
    assert (holder.returncode, out) == (1, "ended\n")
    assert err.splitlines()[-1].startswith("meteora: error: lock command/lost is lost: ")


def test_second_signal_ends_a_command_before_its_lock(begin):
    script = "trap 'echo goes on' TERM; echo; while :; do sleep 0.01; done"
    holder = begin("lock", "command/stubborn", "sh", "-c", script)
    holder.stdout.readline()
    wait_until(lambda: holder.terminate() or holder.poll() is not None)
    # The command has the same pipe, so this waits for its end, too.
    assert "goes on" in holder.communicate(timeout=PATIENT_SECONDS)[0]


def test_next_process_is_elected_when_the_leader_is_stopped(begin, run, client):
    assert run("elect", "command/elect")[0] == 1
    leaders = {
        name: begin("elect", "--value", name, "command/elect", "sh", "-c", "echo; exec sleep 60") for name in "ab"
    }
    wait_until(lambda: client.leader("command/elect"))
    first = client.leader("command/elect").text
    assert run("elect", "command/elect") == (0, f"{first}\n", "")
    stopped = leaders.pop(first)
    stopped.stdout.readline()
    stopped.terminate()
    assert stopped.wait(PATIENT_SECONDS) == 128 + signal.SIGTERM
    ((second, process),) = leaders.items()
    process.stdout.readline()
    assert client.leader("command/elect").text == second
    process.terminate()
    process.wait(PATIENT_SECONDS)
