"""The walk over RocksDB's log records."""

import shutil
import signal
import struct
import subprocess
import sys
from pathlib import Path

import pytest

from meteora.errors import Corruption
from meteora.storage.endless_records import BLOCK_BYTES, ENDLESS_TYPES, refuse_endless_records
from meteora.storage.rocks import RAFT_LOG, Rocks, WriteBatch


def record(length_bytes: int, record_type: int) -> bytes:
    return struct.pack("<IHB", 0, length_bytes, record_type) + b"\1" * length_bytes


def block(*records: bytes) -> bytes:
    return b"".join(records).ljust(BLOCK_BYTES, b"\0")


@pytest.mark.parametrize("name", ["000012.log", "MANIFEST-000004"])
@pytest.mark.parametrize("record_type", sorted(ENDLESS_TYPES))
def test_an_endless_record_is_found_with_its_place(tmp_path: Path, name: str, record_type: int) -> None:
    (tmp_path / name).write_bytes(block(record(100, 1)) + block(record(0, 1), record(9, 1), record(10, record_type)))
    with pytest.raises(Corruption, match=f"{name}: the record at {BLOCK_BYTES + 23} has an invalid type"):
        refuse_endless_records(tmp_path)


@pytest.mark.parametrize(
    "content",
    [
        pytest.param(b"", id="empty"),
        pytest.param(record(100, 1) + record(0, 2) + record(9, 130), id="other types"),
        pytest.param(block(record(100, 1), record(9, 130), record(9, 5)), id="after what RocksDB reads of a block"),
        pytest.param(record(100, 1) + record(9, 5)[:6], id="a header that is cut short"),
        pytest.param(record(100, 1)[:50], id="a record that is cut short"),
        pytest.param(block(record(100, 1)) + block(record(100, 4)), id="zeros at the end of a block"),
        pytest.param(record(BLOCK_BYTES, 1), id="a length beyond the block"),
    ],
)
def test_other_logs_pass(tmp_path: Path, content: bytes) -> None:
    (tmp_path / "000012.log").write_bytes(content)
    refuse_endless_records(tmp_path)


def test_other_files_are_not_looked_at(tmp_path: Path) -> None:
    (tmp_path / "000012.sst").write_bytes(record(9, 5))
    (tmp_path / "LOG").write_bytes(record(9, 5))
    refuse_endless_records(tmp_path)


def test_a_database_that_is_not_there_passes(tmp_path: Path) -> None:
    refuse_endless_records(tmp_path / "absent")


OPEN_WITH_EACH_TYPE = """
import signal, sys
from pathlib import Path
from meteora.errors import Corruption
from meteora.storage.rocks import RAFT_LOG, Rocks

file, offset = Path(sys.argv[1]), int(sys.argv[2])
with file.open("r+b") as content:
    for record_type in range(256):
        content.seek(offset)
        content.write(bytes([record_type]))
        content.flush()
        # Not even a signal handler of Python's runs in a process that hangs: this one ends it.
        signal.alarm(20)
        try:
            database = Rocks(file.parent, RAFT_LOG, read_only=True)
        except Corruption as error:
            print(record_type, "refused" if "has an invalid type" in str(error) else "damaged")
        else:
            print(record_type, "opened", len(list(database.scan(b"", b"~"))))
            database.close()
"""


@pytest.fixture
def killed(tmp_path: Path) -> Path:
    """A database as a kill leaves it: one pair in a table, and in the log one of several blocks between two others."""
    database = Rocks(tmp_path / "living", RAFT_LOG)
    for key, value in ((b"1", b""), (b"2", b""), (b"3", bytes(3 * BLOCK_BYTES)), (b"4", b"")):
        batch = WriteBatch()
        batch.put(key, value)
        database.write(batch)
        if key == b"1":
            database.flush()
    shutil.copytree(tmp_path / "living", tmp_path / "killed")
    database.close()
    return tmp_path / "killed"


@pytest.mark.long
@pytest.mark.parametrize(("name", "otherwise"), [("*.log", "opened 2"), ("MANIFEST-*", "damaged")])
def test_database_with_any_type_of_record_opens_or_is_refused(killed: Path, name: str, otherwise: str) -> None:
    file = max(killed.glob(name))
    # In the log a middle part, one bit away from type 11; in the MANIFEST the second record.
    offset = BLOCK_BYTES if name == "*.log" else 7 + int.from_bytes(file.read_bytes()[4:6], "little")
    original = file.read_bytes()[offset + 6]
    command = [sys.executable, "-u", "-c", OPEN_WITH_EACH_TYPE, str(file), str(offset + 6)]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=50, check=False)
    assert ended.returncode != -signal.SIGALRM, f"opening hangs after {ended.stdout[-20:]!r}"
    found = dict(line.split(" ", 1) for line in ended.stdout.splitlines())
    expected = {str(each): "refused" if each in ENDLESS_TYPES else otherwise for each in range(256)}
    assert found == expected | {str(original): "opened 4"}
