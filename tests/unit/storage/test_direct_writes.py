"""Short writes to the log that bypass the system's cache, and their way back to it."""

import asyncio
import errno
import fcntl
import os
from contextlib import closing
from itertools import count

import pytest

from meteora.errors import DiskFailure, DiskFull
from meteora.raft.message import HardState
from meteora.storage.disk_thread import DiskThread
from meteora.storage.fsyncs import SLOW_BEGIN_SECONDS, Fsyncs, aio_for
from meteora.storage.linux_aio import MAX_WRITE_BYTES, LinuxAio
from meteora.storage.log_frames import BLOCK_BYTES, decode_header
from meteora.storage.segment_files import SegmentFile, SegmentFolder
from tests.unit.storage.raft_logs import all_entries, entries_of, opened
from tests.unit.storage.test_segments import opened as opened_segments
from tests.unit.storage.test_segments import write

pytestmark = pytest.mark.usefixtures("no_leaks")

BLOCK = b"x" * BLOCK_BYTES


@pytest.fixture
def file(tmp_path):
    """A file of zeros that takes direct writes."""
    (tmp_path / "file").write_bytes(bytes(2 * MAX_WRITE_BYTES))
    with closing(SegmentFile(tmp_path / "file")) as file:
        file.sync()
        file.open_direct()
        if file.direct is None:
            pytest.skip("this file system has no direct writes")
        yield file


@pytest.fixture
def fsyncs(tmp_path, file, monkeypatch):
    monkeypatch.setattr("meteora.storage.fsyncs.perf_counter", lambda: 0.0)
    if not hasattr(os, "RWF_NOWAIT"):
        pytest.skip("this Python was built without preadv2, as conda-forge's is")
    try:
        os.preadv(file.descriptor, [bytearray(1)], file.size_bytes, os.RWF_NOWAIT)
    except OSError as error:
        pytest.skip(f"this file system takes no request that must not wait: {error}")
    aio = aio_for(tmp_path / "file")
    if aio is None:
        pytest.skip("this system has no AIO")
    with closing(DiskThread("fsyncs")) as thread, closing(Fsyncs(thread, aio)) as fsyncs:
        yield fsyncs


@pytest.fixture
def requests(monkeypatch):
    """The kinds of the requests that the system gets from now on."""
    kinds = []
    for name in ("begin_write", "begin_sync"):

        def noted(aio, *arguments, name=name, begin=getattr(LinuxAio, name)):  # noqa: B008  bound for each name
            kinds.append(name)
            begin(aio, *arguments)

        monkeypatch.setattr(LinuxAio, name, noted)
    return kinds


def written(fsyncs, file, data=BLOCK, offset=0):
    """Return the end that a write reports."""

    async def story():
        ended = asyncio.get_running_loop().create_future()
        fsyncs.begin(ended.set_result, file, offset, data)
        return await asyncio.wait_for(ended, 10)

    return asyncio.run(story())


def report_once(monkeypatch, number):
    """Let the next request end with this error number."""
    result, numbers = LinuxAio.result, [number]

    def reported(aio):
        real = result(aio)
        return numbers.pop() if numbers and real is not None else real

    monkeypatch.setattr(LinuxAio, "result", reported)


def test_direct_writes_are_durable_at_their_end(file):
    assert fcntl.fcntl(file.direct, fcntl.F_GETFL) & os.O_DSYNC


@pytest.mark.parametrize("size_bytes", [BLOCK_BYTES, MAX_WRITE_BYTES])
def test_short_write_is_one_request(fsyncs, file, requests, size_bytes):
    assert written(fsyncs, file, b"x" * size_bytes, BLOCK_BYTES) is None
    assert file.read(0, 2 * MAX_WRITE_BYTES) == (bytes(BLOCK_BYTES) + b"x" * size_bytes).ljust(file.size_bytes, b"\0")
    if file.direct is None:
        pytest.skip("this system has declined the direct write")
    assert requests == ["begin_write"]


def test_long_write_goes_to_the_cache(fsyncs, file, requests):
    assert written(fsyncs, file, bytes(MAX_WRITE_BYTES + BLOCK_BYTES)) is None
    assert requests == ["begin_sync"]


@pytest.mark.parametrize("number", [errno.EAGAIN, errno.EINVAL, errno.EOPNOTSUPP])
def test_declined_write_and_all_later_ones_go_to_the_cache(fsyncs, file, requests, monkeypatch, number):
    report_once(monkeypatch, number)
    assert written(fsyncs, file) is written(fsyncs, file, offset=BLOCK_BYTES) is None
    assert requests == ["begin_write", "begin_sync", "begin_sync"]


@pytest.mark.parametrize(("seconds", "stays_direct"), [(SLOW_BEGIN_SECONDS / 2, True), (SLOW_BEGIN_SECONDS * 2, False)])
def test_only_a_write_that_is_slow_to_begin_ends_direct_writes(fsyncs, file, monkeypatch, seconds, stays_direct):
    async def story():
        ended = asyncio.get_running_loop().create_future()
        fsyncs.begin(ended.set_result, file, 0, BLOCK)
        assert (file.direct is not None) == stays_direct
        assert await asyncio.wait_for(ended, 10) is None

    monkeypatch.setattr("meteora.storage.fsyncs.perf_counter", count(0, seconds).__next__)
    asyncio.run(story())
    assert file.read(0, BLOCK_BYTES) == BLOCK


def test_write_over_cached_blocks_is_read_back(fsyncs, file):
    file.read(0, BLOCK_BYTES)
    assert written(fsyncs, file) is None
    assert file.read(0, BLOCK_BYTES) == BLOCK


def test_write_that_cannot_begin_goes_to_the_cache(fsyncs, file):
    with open(os.devnull, "rb") as read_only:  # noqa: PTH123  for its descriptor
        os.dup2(read_only.fileno(), file.direct)
    assert written(fsyncs, file) is None
    assert (file.read(0, BLOCK_BYTES), file.direct) == (BLOCK, None)


@pytest.mark.parametrize(("number", "expected"), [(errno.EIO, DiskFailure), (errno.ENOSPC, DiskFull)])
def test_failed_write_is_reported_and_not_repeated(fsyncs, file, requests, monkeypatch, *, number, expected):
    report_once(monkeypatch, number)
    assert isinstance(written(fsyncs, file), expected)
    assert requests == ["begin_write"]


def test_failure_of_a_repeated_write_is_reported(fsyncs, file, monkeypatch):
    def full(*_):
        raise DiskFull("no space")

    assert written(fsyncs, file) is None
    if file.direct is None:
        pytest.skip("this system has declined the direct write")
    report_once(monkeypatch, errno.EAGAIN)
    monkeypatch.setattr(SegmentFile, "write", full)
    assert isinstance(written(fsyncs, file), DiskFull)


def test_header_of_a_segment_is_written_with_its_first_frame(tmp_path):
    writes = []
    with closing(opened_segments(SegmentFolder(tmp_path))) as segments:
        assert not segments.write(segments.state, (), lambda _, offset, data: writes.append((offset, data)))
    ((offset, data),) = writes
    assert (offset, len(data)) == (0, 2 * BLOCK_BYTES)
    assert decode_header(1, data) is not None


@pytest.mark.usefixtures("file")
def test_only_the_newest_segment_and_those_ahead_keep_a_direct_descriptor(tmp_path):
    with closing(opened_segments(SegmentFolder(tmp_path))) as segments:
        for index in range(1, 12):
            write(segments, entries_of(index, index))
            if segments.number_without_successor:
                segments.preallocate_segment()
        *older, newest = segments._files.values()
        assert {each.direct for each in older} == {None}
        assert None not in [each.direct for each in (newest, *segments._ahead)]


def test_log_of_direct_and_cached_writes_is_whole_after_each_opening(tmp_path):
    async def story(log, first):
        for index in range(first, first + 60):
            entries = entries_of(index, index, padding_bytes=MAX_WRITE_BYTES if index % 7 == 0 else 20_000)
            ended = asyncio.get_running_loop().create_future()
            if log.begin_append(entries, HardState(1, 1, 0), ended.set_result):
                assert await ended is None
            else:
                await log.append(entries, HardState(1, 1, 0))
            expected.extend(entries)

    expected = []
    for first in (1, 61, 121):
        with opened(tmp_path / "raft") as log:
            asyncio.run(story(log, first))
    with opened(tmp_path / "raft") as log:
        assert all_entries(log) == expected
