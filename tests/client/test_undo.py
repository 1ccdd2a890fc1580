"""The past of keys, and undo: by the clients and the commands, on a real cluster."""

import asyncio
import io
import json
import os
import pickle
import subprocess
import sys
import tracemalloc
from contextlib import suppress
from datetime import UTC, datetime, timedelta

import pytest

from meteora import cli
from meteora.cli.undo_by_key import earlier_values, undo_by_key
from meteora.client import AsyncClient, Client, Delete, HistoryGone, InvalidRequest, Put, UndoConflict, UndoStep
from meteora.client.core.etcd_methods import UNDO
from meteora.client.core.request_ids import request_id_header
from meteora.client.past import undo_request
from meteora.pb import kv_pb2
from meteora.state.keyspace import past, undo
from tests.client.conftest import PATIENT_SECONDS
from tests.polling import wait_until
from tests.server.served import served_cluster

LONG = b"x" * 3_000
ODD_KEYS = [b"\n", rb"\n", b"\x85", rb"\x85", "\x85".encode(), b"a", b"a ", b"\x1b[2J", "\x7f\x9b\u202e".encode()]
CLOCK_NOISE = timedelta(seconds=0.1)


@pytest.fixture
def client(endpoints):
    """A client of a store without keys."""
    with Client(endpoints, timeout_seconds=PATIENT_SECONDS) as client:
        client.delete_prefix("")
        yield client


@pytest.fixture
def run(endpoints, monkeypatch, capfd):
    """A function that runs a command in this process, and returns its exit status and what it prints."""
    monkeypatch.setenv("METEORA_ENDPOINTS", endpoints)

    def run(*words, typed=""):
        monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(typed.encode())))
        status = cli.run([*map(str, words), "--timeout", str(PATIENT_SECONDS)])
        return status, *capfd.readouterr()

    return run


def values(client, prefix="", **moment):
    return {entry.key: entry.value for entry in client.entries(prefix, **moment)}


def time_after(client, revision):
    """Return a past time at which the cluster has recorded this revision of the key a."""

    def is_recorded():
        with suppress(HistoryGone):
            entry = client.entry("a", at=2 * CLOCK_NOISE)
            return entry is not None and entry.revision == revision

    wait_until(is_recorded, "the revision has a time")
    return datetime.now(UTC) - CLOCK_NOISE


# The past


def test_keys_are_read_at_a_revision(client):
    revision = client.transaction(Put("a", "1"), Put("b", LONG))
    client.transaction(Put("a", "2"), Delete("b"), Put("c", "3"))
    assert [client.get(key, revision=revision) for key in "abc"] == [b"1", LONG, None]
    assert values(client, revision=revision) == {"a": b"1", "b": LONG}


def test_future_revision_is_rejected(client):
    with pytest.raises(InvalidRequest, match="future revision"):
        client.get("a", revision=client.put("a", "1") + 1_000)


def test_history_has_each_change_once_across_pages(client, monkeypatch):
    monkeypatch.setattr(past, "SEARCHED_CHANGES", 3)
    monkeypatch.setattr(past, "PAGE_CHANGES", 2)
    first = client.transaction(*(Put(key, LONG) for key in ("h/a", "other", "h/b", "h/c")))
    second = client.transaction(Delete("h/a"), Put("h/b", "2"))
    changes = [(each.revision, each.key, each.entry and each.entry.value) for each in client.history(prefix="h/")]
    assert changes == [(second, "h/b", b"2"), (second, "h/a", None), *((first, f"h/{key}", LONG) for key in "cba")]
    assert [each.revision for each in client.history("h/a", limit=1)] == [second]


def test_history_prints_time_revision_and_value(run, client):
    before = datetime.now(UTC) - timedelta(seconds=1)
    first, second = client.put("printed", "two\nlines"), client.delete("printed")
    lines = [line.split(" ", 1) for line in run("history", "printed")[1].splitlines()]
    assert [rest for _, rest in lines] == [f"{second} delete printed", f"{first} put printed two\\nlines"]
    assert all(datetime.fromisoformat(time) >= before for time, _ in lines)
    assert json.loads(run("history", "printed", "--limit", 1, "-o", "json")[1]).keys() == {"time", "revision", "key"}
    status, _, error = run("history", "print")
    assert (status, "--prefix" in error) == (1, True)


def test_get_and_undo_take_a_time(run, client):
    time = time_after(client, client.put("a", "1")).isoformat()
    client.put("a", "2")
    assert run("get", "a", "--at", time) == (0, "1", "")
    assert run("undo", "--prefix", "a", "--to", time, "--yes")[0] == 0
    assert client.get("a") == b"1"


def test_export_reads_a_revision_of_cluster_and_backup(run, client, tmp_path):
    revision = client.transaction(Put("e/a", "1"), Put("e/b", LONG), Put("f", "2"))
    client.transaction(Put("e/a", "3"), Delete("e/b"))
    lines = f'{{"key": "e/a", "value": "1"}}\n{{"key": "e/b", "value": "{LONG.decode()}"}}\n'
    assert run("export", "--prefix", "e/", "--revision", revision) == (0, lines, "")
    nothing = "meteora: warning: found no keys to export that begin with 'none'\n"
    assert run("export", "--prefix", "none", "--revision", revision) == (0, "", nothing)
    run("backup", backup := tmp_path / "backup")
    assert run("export", "--prefix", "e/", "--revision", revision, "--from-backup", backup) == (0, lines, "")
    assert run("export", "--prefix", "e/", "--from-backup", backup) == (0, '{"key": "e/a", "value": "3"}\n', "")


@pytest.mark.parametrize("source", ["--revision", "--at", "--from-backup"])
def test_import_of_the_past_revives_no_lock(run, client, tmp_path, source):
    backup, lines = tmp_path / "backup", tmp_path / "lines"
    with client.lock("lock") as held:
        revision = client.put("a", "1")
        past = {"--revision": revision, "--at": time_after(client, revision).isoformat(), "--from-backup": backup}
        run("backup", backup)
        assert held.key in run("export")[1]
    client.delete("a")
    status, _, warning = run("export", lines, source, past[source])
    run("import", lines)
    assert values(client) == {"a": b"1"}
    assert (status, "1 key with a lease" in warning) == (0, True)


def test_compacted_past_names_its_causes_and_the_backup(run, client):
    revision = client.put("a", "1")
    client.compact(client.put("a", "2"))
    for words in (("get", "a", "--revision", revision), ("export", "--revision", revision), ("undo", revision + 1)):
        status, _, error = run(*words)
        assert status == 1
        assert [each for each in ("--history", "quota", "Compact", "--from-backup") if each not in error] == []
    with pytest.raises(HistoryGone, match=r"is before the history.*--from-backup"):
        client.get("a", at="1h ago")
    assert [each.revision for each in client.history(prefix="")] == [revision + 1]


# Undo


def test_undo_is_one_revision_that_can_be_undone(client):
    client.transaction(Put("a", LONG), Put("b", "1"), Put("same", "1"))
    before = values(client)
    mistake = client.transaction(Delete("a"), Put("b", "2"), Put("c", "3"), Put("same", "1"))
    after, plan = values(client), client.plan_undo(mistake)
    assert plan.steps == (UndoStep("a", "create", len(LONG)), UndoStep("b", "revert", 1), UndoStep("c", "delete", 0))
    with client.watch(prefix="") as changes:
        undone = client.undo(plan)
        assert [(each.key, each.revision) for each in (next(changes) for _ in "abc")] == [
            (key, undone) for key in "abc"
        ]
    assert (undone, values(client)) == (mistake + 1, before)
    client.undo(client.plan_undo(undone))
    assert values(client) == after


def test_prefix_returns_and_other_keys_stay(run, client):
    revision = client.transaction(Put("p/a", "1"), Put("p/b", "1"))
    client.delete("p/a")
    last = client.transaction(Put("p/b", "22"), Put("p/c", "2"), Put("q", "2"))
    plan = "create p/a (1 byte)\nrevert p/b (1 byte)\ndelete p/c\n"
    plan += f"Back to revision {revision}: 1 to create, 1 to revert, 1 to delete.\n"
    assert run("undo", "--prefix", "p/", "--to", revision, "--dry-run") == (0, plan, "")
    assert [run("undo", "--prefix", "p/", "--to", revision, typed=typed)[0] for typed in ("n\n", "")] == [1, 1]
    status, printed, _ = run("undo", "--prefix", "p/", "--to", revision, typed="y\n")
    assert (status, f"Applied as revision {last + 1}." in printed) == (0, True)
    assert values(client) == {"p/a": b"1", "p/b": b"1", "q": b"2"}


def test_key_by_key_makes_a_revision_for_each_key(run, client):
    revision = client.transaction(Put("a", ""), Put(b"b\xff", "1"))
    before = values(client)
    last = client.transaction(Delete("a"), Put(b"b\xff", "2"), Put("c", "2"))
    assert run("undo", "--prefix", "", "--to", revision, "--key-by-key", "--yes")[0] == 0
    assert values(client) == before
    assert [change.revision - last for change in client.history(prefix="", limit=3)] == [3, 2, 1]


def test_key_by_key_keeps_changes_after_the_plan(client):
    client.transaction(*(Put(key, "1") for key in "abcd"))
    plan = client.plan_undo(client.transaction(Delete("a"), *(Put(key, "2") for key in "bcd")))
    client.transaction(Put("a", "3"), Put("b", "3"), Delete("c"))
    assert list(undo_by_key(client, plan, earlier_values(client, plan))) == ["a", "b", "c"]
    assert values(client) == {"a": b"3", "b": b"3", "d": b"1"}


def test_key_by_key_goes_on_after_a_refused_value(client):
    plan = client.plan_undo(client.transaction(Put("a", "2"), Put("b", "2")))
    assert list(undo_by_key(client, plan, {"a": bytes(1_700_000), "b": b"1"})) == ["a"]
    assert values(client) == {"a": b"2", "b": b"1"}


def test_undo_of_kubernetes_objects_advises_key_by_key(run, client):
    mistake = client.transaction(Put("/registry/pods/a", ""), Put("/registry/pods/b", ""))
    assert "add --key-by-key" in run("undo", mistake, "--dry-run")[2]
    assert run("undo", mistake, "--dry-run", "--key-by-key")[2] == ""


def test_change_after_the_plan_stops_all_of_the_undo(client):
    client.transaction(*(Put(key, "1") for key in "abc"))
    plan = client.plan_undo(client.transaction(Put("a", "2"), Delete("b"), Delete("c")))
    client.transaction(Put("a", "3"), Put("b", "3"))
    client.delete("b")
    with pytest.raises(UndoConflict, match="'a', 'b'") as raised:
        client.undo(plan)
    assert pickle.loads(pickle.dumps(raised.value)).keys == ("a", "b")
    assert values(client) == {"a": b"3"}


def test_key_that_changed_again_is_kept_only_on_request(run, client):
    client.transaction(Put("a", "1"), Put("b", "1"))
    mistake = client.transaction(Delete("a"), Delete("b"))
    client.put("a", "2")
    status, _, error = run("undo", mistake, "--yes")
    assert (status, f"after revision {mistake}: 'a'" in error, values(client)) == (1, True, {"a": b"2"})
    with pytest.raises(UndoConflict):
        client.undo(client.plan_undo(mistake))
    assert run("undo", mistake, "--yes", "--skip-changed")[0] == 0
    assert values(client) == {"a": b"2", "b": b"1"}


def test_undo_of_a_prefix_refuses_to_skip_changed_keys(run, client):
    revision = client.put("a", "1")
    client.put("a", "2")
    assert run("undo", "--prefix", "a", "--to", revision, "--skip-changed", "--yes")[0] == 2
    with pytest.raises(ValueError, match="skip_changed"):
        client.undo(client.plan_undo(prefix="a", to=revision), skip_changed=True)
    assert client.get("a") == b"2"


def test_import_of_a_backup_names_the_way(run, tmp_path):
    run("backup", backup := tmp_path / "backup")
    status, _, error = run("import", backup)
    assert (status, "export --from-backup" in error) == (2, True)


def test_undo_neither_revives_nor_ends_a_lock(client):
    with client.lock("lock") as first:
        revision = client.put("lock-data", "1")
    client.delete("lock-data")
    with client.lock("lock") as second:
        plan = client.plan_undo(prefix="lock", to=revision)
        assert {step.key for step in plan.steps if step.action == "leased"} == {first.key, second.key}
        client.undo(plan)
        assert values(client).keys() == {"lock-data", second.key}


def send_undo(endpoint, plan, client_id):
    """Send a plan as the retry of a client's first write."""
    request = undo_request(plan.prefix, plan.to_revision, plan.planned_at)
    name = request_id_header(kv_pb2.RequestId(client_id=client_id, sequence=1, first_outstanding=1, retry=True))
    with Client(endpoint, timeout_seconds=PATIENT_SECONDS) as client:
        return client._calls.call(UNDO, lambda _: request, metadata=lambda _: (name,))


def test_retry_gets_the_revision_of_the_first_attempt(client, endpoints):
    plan = client.plan_undo(client.put("a", "1"))
    assert [send_undo(endpoints, plan, 71).revision for _ in range(2)] == [plan.planned_at + 1] * 2


def test_log_finds_the_conflict_of_a_retry(client, endpoints):
    plan = client.plan_undo(client.transaction(Put("a", "1"), Put("b", "1")))
    client.put("a", "2")
    assert send_undo(endpoints, plan, 72).conflicts == [b"a"]
    assert values(client) == {"a": b"2", "b": b"1"}


def test_log_finds_a_key_that_came_and_went(client, endpoints):
    client.put("a", "1")
    plan = client.plan_undo(client.delete("a"))
    client.put("a", "2")
    client.delete("a")
    assert send_undo(endpoints, plan, 73).conflicts == [b"a"]
    assert values(client) == {}


@pytest.mark.parametrize(("limit", "value"), [("MAX_KEYS", 1), ("MAX_BYTES", 5_000)])
def test_undo_beyond_its_limit_names_export(client, monkeypatch, limit, value):
    revision = client.transaction(Put("a", LONG), Put("b", LONG))
    client.delete_prefix("")
    monkeypatch.setattr(undo, limit, value)
    for asked in ({"revision": revision + 1}, {"prefix": "", "to": revision}):
        with pytest.raises(InvalidRequest, match=f"meteora export --revision {revision} "):
            client.plan_undo(**asked)


@pytest.mark.parametrize(
    "command",
    [
        "get --prefix odd/",
        "history --prefix odd/",
        "history --prefix odd/ -o json",
        "undo {revision} --dry-run",
        "du odd/",
        "export --prefix odd/",
    ],
)
def test_command_prints_odd_keys_apart_and_without_controls(client, run, command):
    client.compact(client.put("before", ""))
    revision = client.transaction(*(Put(b"odd/" + key, "") for key in ODD_KEYS))
    status, out, _ = run(*command.format(revision=revision).split())
    lines = [line for line in out.split("\n") if "odd/" in line or "key_base64" in line]
    assert status == 0
    assert all(map(str.isprintable, lines))
    assert len({tuple(line.split()) for line in lines}) == len(ODD_KEYS)


def test_undo_beyond_its_limit_holds_few_keys(client, monkeypatch):
    key_bytes, keys = 60_000, 400
    for first in range(0, keys, 20):
        client.transaction(*(Put(f"{number}".ljust(key_bytes), "") for number in range(first, first + 20)))
    client.delete_prefix("")
    revision = client.put("after", "") - 1
    monkeypatch.setattr(undo, "MAX_BYTES", key_bytes)
    tracemalloc.start()
    try:
        with pytest.raises(InvalidRequest, match="an undo is limited to"):
            client.plan_undo(revision)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < keys * key_bytes / 2


def test_undo_takes_10000_keys_and_16_mib(tmp_path, free_port):
    keys = [f"many/{number:05}" for number in range(10_000)]
    before = {key: key.encode().ljust(1_700) for key in keys}

    async def scenario(endpoint):
        async with AsyncClient(endpoint, timeout_seconds=PATIENT_SECONDS) as client:
            for first in range(0, len(keys), 100):
                revision = await client.transaction(*(Put(key, before[key]) for key in keys[first : first + 100]))
            await client.delete_prefix("many/")
            assert await client.undo(await client.plan_undo(revision + 1)) == revision + 2
            assert {entry.key: entry.value for entry in await client.entries("many/")} == before

    with served_cluster(tmp_path, free_port, 1) as cluster:
        asyncio.run(scenario(cluster.nodes[0].config.kv_address))


def test_keys_are_those_of_the_entries(client):
    names = [f"page/{number:03}" for number in range(120)]
    revision = client.transaction(*(Put(name, "value") for name in names))
    client.delete(names[0])
    assert client.keys("page/") == names[1:]
    assert client.keys("", limit=2, revision=revision) == names[:2]


def test_ls_prints_a_line_for_each_key(client, run):
    client.transaction(Put("a/1", "value"), Put("a/x y", ""), Put(b"b\xff", ""))
    assert run("ls") == (0, "a/1\na/x\\x20y\nb\\xff\n", "")
    assert run("ls", "a/", "--limit", 1) == (0, "a/1\n", "")
    assert run("ls", "none/") == (0, "", "")


def test_ls_prints_exact_keys_as_json(client, run):
    client.transaction(Put("a b", ""), Put(b"\xff", ""))
    assert list(map(json.loads, run("ls", "-o", "json")[1].splitlines())) == [{"key": "a b"}, {"key_base64": "/w=="}]


def test_keys_are_printed_alike_in_every_locale(client, endpoints):
    client.put("5€", "")
    ascii_locale = os.environ | {"LC_ALL": "C", "PYTHONUTF8": "0", "METEORA_ENDPOINTS": endpoints}
    for words in (["ls"], ["history", "--prefix", "5", "--limit", "1"]):
        command = [sys.executable, "-m", "meteora", *words, "-o", "json", "--timeout", str(PATIENT_SECONDS)]
        assert json.loads(subprocess.check_output(command, env=ascii_locale))["key"] == "5€"


def test_put_with_an_endless_time_to_live_is_refused(run):
    status, _, error = run("put", "brief", "value", "--ttl", f"{10**20}")
    assert (status > 0, "too large lease TTL" in error) == (True, True)


@pytest.mark.parametrize("ttl", ["600", "10m"])
def test_put_with_a_time_to_live_has_a_lease_that_long(client, run, ttl):
    assert run("put", "brief", "value", "--ttl", ttl) == (0, "OK\n", "")
    (lease,) = (each for each in client.leases() if each.keys)
    assert 300 < lease.seconds_left < 700


def test_export_keeps_a_held_lock_and_warns(run, client):
    with client.lock("kept/lock") as held:
        status, lines, warning = run("export", "--prefix", "kept/")
    assert (status, held.key in lines) == (0, True)
    assert "has 1 key with a lease" in warning


def test_export_without_leased_leaves_out_a_held_lock(run, client):
    client.put("left/a", "1")
    with client.lock("left/lock"):
        status, lines, warning = run("export", "--prefix", "left/", "--without-leased")
    assert (status, lines) == (0, '{"key": "left/a", "value": "1"}\n')
    assert "left out 1 key with a lease" in warning


def test_export_in_python_logs_keys_with_a_lease(client, caplog):
    with client.lock("logged/lock"):
        assert len(list(client.export("logged/"))) == 1
    assert "the export has keys with a lease" in caplog.text
