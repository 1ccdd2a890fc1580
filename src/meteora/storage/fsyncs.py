"""Durable writes that start on the event loop and complete asynchronously.

Where possible, a small write goes directly to disk as a single Linux AIO request. Other writes go through the page
cache, as does the rest of a segment after a direct write is declined or is slow to submit. AIO or, failing that, a
thread fsyncs them.
"""

import asyncio
import errno
import os
import select
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from time import perf_counter
from typing import Any, Final, cast

from meteora.observability.logs import get_logger
from meteora.storage.disk_thread import DiskThread
from meteora.storage.linux_aio import MAX_WRITE_BYTES, LinuxAio
from meteora.storage.segment_files import SegmentFile

TRIAL_MILLISECONDS: Final = 5000
"""Timeout for the trial AIO fsync. A sandbox may accept the request and never complete it."""

SLOW_BEGIN_SECONDS: Final = 0.005
"""Submission time in seconds above which the rest of the segment is written through the page cache. Submitting a direct
write blocks the event loop while the device queue is full.
"""

Ended = Callable[[BaseException | None], object]
"""A write's completion callback. It receives the error, or None on success."""

_DECLINED: Final = frozenset({errno.EAGAIN, errno.EINVAL, errno.EOPNOTSUPP})
"""Direct write errors that are not disk faults: the write would block, or the file system doesn't support it."""

_log = get_logger("storage")


class Fsyncs:
    """A writer that performs one durable write at a time."""

    def __init__(self, thread: DiskThread, aio: LinuxAio | None = None) -> None:
        """Use `aio` for fsyncs, and fall back to `thread` if `aio` is None or rejects a request."""
        self._disk_thread = thread
        self._aio = aio
        self._has_fallen_back = False
        self._has_written_directly = False
        self._logged_causes: set[str] = set()
        """The fallback causes that have already been logged."""
        self._loop: asyncio.AbstractEventLoop | None = None
        """The event loop that receives completions."""
        self._file: SegmentFile
        self._ended: Ended
        self._direct: tuple[int, bytes] | None = None
        """Offset and data of the latest AIO request, or None if it is an fsync."""

    def begin(self, ended: Ended, file: SegmentFile, offset: int, data: bytes) -> None:
        """Begin a durable write of whole blocks. All earlier writes to `file` must be durable.

        `ended` is the completion callback, and runs on the current loop. It is not called if this method raises
        `DiskFull` or `DiskFailure`.
        """
        if file.direct is not None and len(data) <= MAX_WRITE_BYTES and self._try_begin(ended, file, (offset, data)):
            return
        if file.direct is None and not self._logged_causes and not self._has_written_directly:
            self._log_cache("the segment is not open for direct writes")
        file.write(offset, data)
        if not self._try_begin(ended, file, None):
            self._disk_thread.begin(file.sync, ended)

    def _try_begin(self, ended: Ended, file: SegmentFile, direct: tuple[int, bytes] | None) -> bool:
        aio, loop = self._aio, asyncio.get_running_loop()
        if aio is None:
            return False
        if loop is not self._loop:
            self._stop_listening()
            self._loop = loop
            loop.add_reader(aio.eventfd, self._end, aio)
        self._ended, self._file, self._direct = ended, file, direct
        try:
            if direct is None:
                aio.begin_sync(file.descriptor)
            else:
                assert file.direct is not None
                began_at = perf_counter()
                aio.begin_write(file.direct, direct[0], direct[1])
                if perf_counter() - began_at > SLOW_BEGIN_SECONDS:
                    self._leave_direct(file, "a direct write was slow to submit")
        except OSError as error:
            # Nothing was submitted. If the file is at fault, the fallback will report that.
            if direct is not None:
                self._leave_direct(file, _declined(error.errno or errno.EIO))
            elif not self._has_fallen_back:
                self._has_fallen_back = True
                _log_fallback(str(error))
            return False
        return True

    def _end(self, aio: LinuxAio) -> None:
        try:
            number = aio.result()
        except OSError as error:
            # It is unknown whether the request has completed.
            self._ended(self._file.failed(error.errno or errno.EIO))
            return
        if self._direct is not None and number == 0 and not self._has_written_directly:
            self._has_written_directly = True
            _log.info("the node writes its log directly")
        if self._direct is not None and number is not None and number in _DECLINED:
            self._leave_direct(self._file, _declined(number))
            self._write_to_cache(self._direct[0], self._direct[1])
        elif number is not None:
            self._ended(self._file.failed(number) if number else None)

    def _write_to_cache(self, offset: int, data: bytes) -> None:
        """Retry a declined direct write through the page cache, which the rest of the segment also uses."""
        try:
            self.begin(self._ended, self._file, offset, data)
        except BaseException as error:  # noqa: BLE001  the caller is waiting for the callback
            self._ended(error)

    def _leave_direct(self, file: SegmentFile, cause: str) -> None:
        file.close_direct()
        self._log_cache(cause)

    def _log_cache(self, cause: str) -> None:
        """Log each cause only once, because every new segment tries direct writes again."""
        if cause not in self._logged_causes:
            self._logged_causes.add(cause)
            _log.info("the node writes its log through the page cache", cause=cause, until="the next segment")

    def _stop_listening(self) -> None:
        if self._aio is not None and self._loop is not None and not self._loop.is_closed():
            # uvloop's method doesn't return a bool, despite its annotation.
            cast(Any, self._loop).remove_reader(self._aio.eventfd)
        self._loop = None

    def close(self) -> None:
        """Wait for the AIO request in flight, and release all resources. Call this on the event loop's thread."""
        self._stop_listening()
        if self._aio is not None:
            self._aio.close()
            self._aio = None


def aio_for(path: Path) -> LinuxAio | None:
    """Return an AIO context if a trial fsync of the file `path` succeeds with it, else None. This call blocks."""
    try:
        aio = LinuxAio()
    except OSError as error:
        _log_fallback("fs.aio-max-nr is reached" if error.errno == errno.EAGAIN else str(error))
        return None
    result = _try_sync(aio, path)
    if result == 0:
        return aio
    _log_fallback("the first fsync timed out" if result is None else os.strerror(result))
    # Closing a context with a stuck request would block forever.
    if result is not None:
        with suppress(OSError):
            aio.close()
    return None


def _declined(number: int) -> str:
    return f"the file system declined a direct write: {errno.errorcode.get(number, number)}"


def _log_fallback(cause: str) -> None:
    _log.info("a thread fsyncs the log without AIO", cause=cause)


def _try_sync(aio: LinuxAio, path: Path) -> int | None:
    """Run a trial fsync. Return its errno, 0 on success, or None on timeout."""
    try:
        with path.open("rb") as file:
            aio.begin_sync(file.fileno())
            poll = select.poll()
            poll.register(aio.eventfd, select.POLLIN)
            poll.poll(TRIAL_MILLISECONDS)
            return aio.result()
    except OSError as error:
        return error.errno or errno.EIO
