"""An undo from an archive, after the cluster has compacted its history."""

from collections.abc import Iterator
from contextlib import ExitStack

import grpc
import pytest

from meteora.archive.choice import Target
from meteora.archive.undo import ArchiveUndo
from meteora.client import Client, Permission, UndoConflict
from meteora.errors import ArchiveRefused, PermissionDenied
from meteora.pb import history_pb2
from meteora.pb.history_pb2_grpc import HistoryServiceStub
from meteora.state.keyspace import undo
from tests.archive.site import Site
from tests.tokens import expire_before_next_stream


@pytest.fixture(autouse=True)
def archiving(site: Site) -> Iterator[ExitStack]:
    """A running archiver, which `close` stops."""
    with ExitStack() as running:
        running.enter_context(site.archiving())
        yield running


def compact(site: Site) -> None:
    site.client.compact(site.put("elsewhere"))


def values(site: Site) -> dict[str, bytes]:
    return {each.key: each.value for each in site.client.entries("k/")}


@pytest.mark.parametrize("seeded_writes", [6, 13, 20])
def test_plans_equal_those_of_the_history(site: Site, seeded_writes: int) -> None:
    revisions = site.write_files(seeded_writes)
    for arguments in (*([each] for each in revisions[-5:]), ["--prefix", "k/", "--to", revisions[1]]):
        live = site.command("undo", *arguments, "--dry-run", "-a", site.node.config.kv_address)
        assert site.read("undo", *arguments, "--dry-run") == live


def test_prefix_returns_as_one_revision(site: Site) -> None:
    # Together they exceed the limit of one request.
    before = {f"k/{number}": bytes([number]) * 700_000 for number in range(5)}
    revision = max(site.client.put(key, value) for key, value in before.items())
    site.client.delete_prefix("k/")
    site.client.put("k/0", "other")
    site.client.put("k/new", "")
    compact(site)
    latest = site.revision
    result = site.read("undo", "--prefix", "k/", "--to", revision, "--yes")
    assert f"4 to create, 1 to revert, 1 to delete.\nApplied as revision {latest + 1}." in result.output
    assert (values(site), site.revision) == (before, latest + 1)


def test_prefix_returns_key_by_key(site: Site) -> None:
    site.client.put("k/a", "")
    revision = site.client.put("k/b", "b")
    site.client.delete_prefix("k/")
    site.client.put("k/new", "")
    compact(site)
    latest = site.revision
    assert site.read("undo", "--prefix", "k/", "--to", revision, "--key-by-key", "--yes").status == 0
    assert (values(site), site.revision) == ({"k/a": b"", "k/b": b"b"}, latest + 3)


def test_key_that_came_and_went_counts_as_changed(site: Site) -> None:
    site.client.put("k/a", "a")
    site.client.put("k/b", "b")
    site.client.delete_prefix("k/")
    mistake = site.revision
    site.client.put("k/a", "again")
    site.client.delete("k/a")
    compact(site)
    assert "changed after revision" in site.read("undo", mistake, "--yes").errors
    assert site.read("undo", mistake, "--yes", "--skip-changed").status == 0
    assert values(site) == {"k/b": b"b"}


def test_change_that_the_archive_lacks_counts(site: Site, archiving: ExitStack) -> None:
    site.client.put("k/a", "a")
    mistake = site.archived(site.client.delete("k/a"))
    archiving.close()
    site.client.put("k/a", "again")
    site.client.delete("k/a")
    assert "modified later" in site.read("undo", mistake, "--dry-run").output


@pytest.mark.parametrize("ends_absent", [False, True])
def test_change_after_the_plan_stops_it(site: Site, ends_absent: bool) -> None:
    site.client.put("k/a", "a")
    revision = site.client.put("k/b", "b")
    site.client.delete_prefix("k/")
    compact(site)
    undoing = ArchiveUndo(site.client, site.location, pytest.fail)
    undoing.plan(b"k/", Target(revision))
    site.client.put("k/b", "theirs")
    if ends_absent:
        site.client.delete("k/b")
    with pytest.raises(UndoConflict, match="'k/b'"):
        undoing.apply()
    assert "k/a" not in values(site)


def test_time_after_the_end_of_the_archive_is_refused(site: Site, archiving: ExitStack) -> None:
    revision = site.put("k/a", "old")
    archiving.close()
    site.client.put("k/a", "wanted")
    undoing = ArchiveUndo(site.client, site.location, pytest.fail)
    with pytest.raises(ArchiveRefused, match=f"--to {revision}"):
        undoing.plan(b"k/", Target(unix_ms=site.timeline.unix_ms + 60_000))


def test_limit_of_an_undo_holds(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    site.put("k/a")
    site.put("k/b")
    monkeypatch.setattr(undo, "MAX_KEYS", 1)
    assert "an undo is limited to" in site.read("undo", "--prefix", "k/", "--to", 1, "--yes").errors


def test_undo_logs_in_again(site: Site, archiving: ExitStack, monkeypatch: pytest.MonkeyPatch) -> None:
    revision = site.put("k/a")
    site.client.delete("k/a")
    site.client.add_user("root", "a password")
    site.client.grant_role("root", "root")
    archiving.close()
    site.client.enable_users()
    with Client(site.node.config.kv_address, username="root", password="a password") as client:
        undoing = ArchiveUndo(client, site.location, pytest.fail)
        undoing.plan(b"k/", Target(revision))
        expire_before_next_stream(monkeypatch, "meteora.migrate.etcd_store")
        undoing.apply()
        assert client.get("k/a") is not None


def test_user_needs_to_write_each_key(site: Site, archiving: ExitStack) -> None:
    root = site.client
    revision = site.put("k/a")
    root.delete("k/a")
    root.add_user("root", "a password")
    root.add_user("alice", "her password")
    root.add_role("reader")
    root.grant_role("root", "root")
    root.grant_role("alice", "reader")
    root.grant_permission("reader", Permission("read", b"k/", b"k0"))
    archiving.close()
    root.enable_users()
    with Client(site.node.config.kv_address, username="alice", password="her password") as client:
        undoing = ArchiveUndo(client, site.location, pytest.fail)
        undoing.plan(b"k/", Target(revision))
        with pytest.raises(PermissionDenied):
            undoing.apply()


@pytest.mark.parametrize(
    ("keys", "planned_at"), [([b"b", b"a"], 1), ([b"a", b"a"], 1), ([b""], 1), ([b"a"], 0), ([b"a"], 2**64 - 1)]
)
def test_node_rejects_a_malformed_plan(site: Site, keys: list[bytes], planned_at: int) -> None:
    plan = history_pb2.RevertReq(changes=[history_pb2.Reversal(key=key) for key in keys], planned_at=planned_at)
    with pytest.raises(grpc.RpcError, match="INVALID_ARGUMENT"):
        HistoryServiceStub(site.node.channel).Revert(iter([plan]))
    assert site.revision == 1
