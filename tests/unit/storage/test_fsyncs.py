"""Durable writes that nobody waits for: direct ones, and fsyncs by the system or by a thread."""

import asyncio
import errno
import os
import select
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import patch

import pytest

from meteora.errors import DiskFailure, DiskFull, StorageError
from meteora.storage import fsyncs, linux_aio
from meteora.storage.disk_thread import DiskThread
from meteora.storage.fsyncs import Fsyncs, aio_for
from meteora.storage.linux_aio import LinuxAio
from meteora.storage.segment_files import SegmentFile

pytestmark = pytest.mark.usefixtures("no_leaks")

BLOCK = b"x" * 4096


@pytest.fixture
def path(tmp_path: Path) -> Path:
    (tmp_path / "file").write_bytes(bytes(4096))
    return tmp_path / "file"


@pytest.fixture
def thread() -> Iterator[DiskThread]:
    thread = DiskThread("fsyncs")
    yield thread
    thread.close()


@pytest.fixture
def aio(path: Path) -> LinuxAio:
    """To be closed by the test."""
    aio = aio_for(path)
    if aio is None:
        pytest.skip("this system has no asynchronous fsync")
    return aio


async def synced(fsyncs: Fsyncs, path: Path) -> BaseException | None:
    """The end that a write to the cache of the file at `path` reports."""
    file = SegmentFile(path)
    ended: asyncio.Future[BaseException | None] = asyncio.get_running_loop().create_future()
    try:
        fsyncs.begin(ended.set_result, file, 0, BLOCK)
        return await asyncio.wait_for(ended, 10)
    finally:
        file.close()


def test_system_fsyncs_without_the_thread(path: Path, thread: DiskThread, aio: LinuxAio) -> None:
    fsyncs = Fsyncs(thread, aio)
    thread.close()  # Anything that it was given later would be an error.
    for _ in range(2):  # Each run has an event loop of its own.
        assert asyncio.run(synced(fsyncs, path)) is None
    fsyncs.close()


def test_thread_fsyncs_where_the_system_does_not(path: Path, thread: DiskThread) -> None:
    fsyncs = Fsyncs(thread)
    assert asyncio.run(synced(fsyncs, path)) is None
    fsyncs.close()


@pytest.mark.parametrize(("number", "expected"), [(errno.EIO, DiskFailure), (errno.ENOSPC, DiskFull)])
def test_error_of_the_system_is_told(aio: LinuxAio, path: Path, number: int, expected: type[StorageError]) -> None:
    result = aio.result
    thread = DiskThread("fsyncs")
    fsyncs = Fsyncs(thread, aio)
    with patch.object(aio, "result", lambda: None if result() is None else number):
        error = asyncio.run(synced(fsyncs, path))
    thread.close()
    assert isinstance(error, expected)
    assert f"{path}: " in str(error)
    fsyncs.close()


def test_sync_whose_end_cannot_be_read_has_failed(aio: LinuxAio, path: Path, thread: DiskThread) -> None:
    fsyncs = Fsyncs(thread, aio)
    with patch.object(aio, "result", side_effect=OSError(errno.EINVAL, "Invalid argument")):
        assert isinstance(asyncio.run(synced(fsyncs, path)), DiskFailure)
    fsyncs.close()


def test_file_that_the_system_does_not_take_is_left_to_the_thread(thread: DiskThread, aio: LinuxAio) -> None:
    fsyncs = Fsyncs(thread, aio)
    error = asyncio.run(synced(fsyncs, Path(os.devnull)))
    assert isinstance(error, DiskFailure)
    assert os.strerror(errno.EINVAL) in str(error)
    fsyncs.close()


def test_end_of_an_abandoned_sync_is_not_taken_for_that_of_the_next(aio: LinuxAio, path: Path) -> None:
    with path.open("rb") as file:
        for _ in range(5):
            aio.begin_sync(file.fileno())
        results = []
        while 0 not in results:
            assert select.select([aio.eventfd], [], [], 10)[0]
            results.append(aio.result())
    assert set(results) <= {None, 0}
    # Syncs end in any order, so an abandoned one can end after the last.
    assert aio.result() is None
    aio.close()


def test_other_machines_have_none(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(linux_aio, "_NUMBERS", {})
    assert aio_for(path) is None


def test_files_that_cannot_be_synced_so_are_found_out() -> None:
    assert aio_for(Path(os.devnull)) is None


def test_closing_waits_for_the_fsync_under_way(path: Path, thread: DiskThread, aio: LinuxAio) -> None:
    async def begin(fsyncs: Fsyncs, file: SegmentFile) -> None:
        fsyncs.begin(print, file, 0, BLOCK)
        fsyncs.close()

    file = SegmentFile(path)
    asyncio.run(begin(Fsyncs(thread, aio), file))
    file.close()


def test_system_that_never_ends_its_first_fsync_is_not_waited_for(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def close(_: LinuxAio) -> None:
        raise AssertionError("it waits for the fsync")

    monkeypatch.setattr(fsyncs, "TRIAL_MILLISECONDS", 0)
    monkeypatch.setattr(LinuxAio, "begin_sync", lambda *_: None)
    monkeypatch.setattr(LinuxAio, "close", close)
    assert aio_for(path) is None


@pytest.mark.parametrize("has_aio", [False, True])
def test_start_without_aio_is_logged(
    has_aio: bool, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO", "meteora.storage")
    if not has_aio:
        monkeypatch.setattr(linux_aio, "_NUMBERS", {})
    aio_for(Path(os.devnull))
    assert "without AIO" in caplog.text


def test_later_fallback_is_logged_once(thread: DiskThread, aio: LinuxAio, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO", "meteora.storage")
    fsyncs = Fsyncs(thread, aio)
    for _ in range(2):
        asyncio.run(synced(fsyncs, Path(os.devnull)))
    fsyncs.close()
    assert caplog.text.count("without AIO") == 1
