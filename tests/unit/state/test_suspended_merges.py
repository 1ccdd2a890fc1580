"""RocksDB's merges wait for a large delete, and always resume."""

import signal
import subprocess
import sys
from contextlib import closing

import pytest

from meteora.errors import DiskFull
from meteora.features import LEVEL_OF_REVISIONS
from meteora.node.disk.disk_space import SpaceMonitor, SpaceUpkeep
from meteora.state import database
from meteora.state.command import raise_level
from meteora.state.keyspace import history
from meteora.state.keyspace.transaction import FROM_KEY, Delete, Transaction
from meteora.storage import rocks
from meteora.storage.disk_space import DiskSpace
from meteora.storage.rocks import KEY_VALUE, MAX_LEVEL0_TABLES, Rocks
from meteora.storage.throttle import Abandoned
from tests.polling import wait_until
from tests.unit.state.keyspace.test_store import Replica, transact
from tests.unit.state.state_machines import put

MERGED_AT = 4
"""Tables of level 0 at which RocksDB merges."""
DELAYED_AT = 20
GIB = 1 << 30
DELETE = transact(Transaction((), (Delete(b"\x00", FROM_KEY),), ()))


def unmerged(db):
    return db.property_value("num-files-at-level0")


def wait_for_merge(db):
    wait_until(lambda: unmerged(db) < MERGED_AT, "RocksDB merges", 30)


@pytest.fixture
def replica(tmp_path, monkeypatch):
    """A state whose delete stages some thirty writes."""
    monkeypatch.setattr(database, "SUSPEND_COMPACTION_AFTER_BYTES", 1)
    monkeypatch.setattr(history, "MAX_CHANGES_BYTES", 2_000)
    replica = Replica(tmp_path / "kv")
    replica.run(raise_level(LEVEL_OF_REVISIONS), *(put(b"%04d" % number, b"v" * 20) for number in range(1_100)))
    yield replica
    replica.machine.close()


def delete_with_flushes(replica, after_flush):
    """Delete all keys. Each write fills a table, as 64 MiB would, and is followed by the call."""
    db = replica.machine.database.rocks
    write = db.write

    def write_table(batch):
        write(batch)
        db.flush()
        after_flush(db)

    db.write = write_table
    replica.run(DELETE)


def test_merges_wait_for_a_delete_but_stall_no_write(replica):
    tables = []

    def note(db):
        tables.append(unmerged(db))
        assert not db.write_delay_seconds(1)
        if tables[-1] > MAX_LEVEL0_TABLES:
            wait_for_merge(db)

    delete_with_flushes(replica, note)
    assert tables[:MAX_LEVEL0_TABLES] == list(range(1, MAX_LEVEL0_TABLES + 1))
    wait_for_merge(replica.machine.database.rocks)


def test_merges_go_on_beside_a_small_delete(replica, monkeypatch):
    monkeypatch.setattr(database, "SUSPEND_COMPACTION_AFTER_BYTES", 1 << 20)
    delete_with_flushes(replica, wait_for_merge)


@pytest.mark.parametrize(("stored_bytes", "free_bytes"), [(0, GIB // 2), (0, GIB + GIB // 2), (9 * GIB, 50 * GIB)])
def test_merges_resume_when_space_gets_short(replica, stored_bytes, free_bytes):
    monitor, written = SpaceMonitor(1, quota_bytes=8 * GIB, min_free_bytes=GIB), []
    SpaceUpkeep(monitor, replica.machine.database, None, None)

    def fill_disk(db):
        written.append(unmerged(db))
        if len(written) == 2 * MERGED_AT:
            monitor.measured(stored_bytes, DiskSpace(free_bytes, 100 * GIB))
        elif len(written) > 2 * MERGED_AT:
            wait_for_merge(db)

    delete_with_flushes(replica, fill_disk)
    assert written[2 * MERGED_AT - 1] == 2 * MERGED_AT


@pytest.mark.parametrize("error", [DiskFull("no space left"), Abandoned()])
def test_merges_resume_after_a_delete_that_fails(replica, error):
    def fail(db):
        if unmerged(db) == 2 * MERGED_AT:
            raise error

    with pytest.raises(type(error)):
        delete_with_flushes(replica, fail)
    wait_for_merge(replica.machine.database.rocks)


def test_write_stall_resumes_merges(tmp_path, monkeypatch):
    monkeypatch.setattr(rocks, "MAX_LEVEL0_TABLES", 1_000)
    with closing(Rocks(tmp_path / "kv", KEY_VALUE)) as db:
        db.suspend_compactions()
        # A flush would wait rather than cause a stall. An ingested table does not.
        for number in range(DELAYED_AT + 1):
            with closing(rocks.TableWriter(tmp_path / "table", KEY_VALUE)) as table:
                table.put(b"a", b"")
                (path := tmp_path / f"{number}.sst").write_bytes(b"".join(table.contents()))
            db.ingest(path)
        assert db.write_delay_seconds(1)
        db.suspend_compactions()
        wait_until(lambda: not db.write_delay_seconds(1), "the stall ends", 30)


KILLED = """
import os, pathlib, signal, sys
from meteora.storage.rocks import KEY_VALUE, Rocks, WriteBatch
db = Rocks(pathlib.Path(sys.argv[1]), KEY_VALUE)
db.suspend_compactions()
for _ in range(8):
    batch = WriteBatch()
    batch.put(b"key", b"value")
    db.write(batch)
    db.flush()
assert db.property_value("num-files-at-level0") == 8
os.kill(os.getpid(), signal.SIGKILL)
"""


def test_merges_resume_after_a_kill(tmp_path):
    assert subprocess.run([sys.executable, "-c", KILLED, tmp_path], check=False).returncode == -signal.SIGKILL
    with closing(Rocks(tmp_path, KEY_VALUE)) as db:
        wait_for_merge(db)
