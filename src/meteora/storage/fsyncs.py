"""Durable writes that the event loop does not wait for.

A short write goes directly to the disk, by one request of Linux AIO. Long writes go to the system's cache, as does the
rest of a segment once a direct write was declined or slow to begin. Their fsync is done by AIO, or else by a thread.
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
"""Longest wait for the first fsync by the system. A sandbox may take it and never end it."""

SLOW_BEGIN_SECONDS: Final = 0.005
"""A direct write blocks the event loop while the device's queue is full. After one that took this long to begin, the
rest of its segment goes to the cache."""

Ended = Callable[[BaseException | None], object]
"""Called at the end of a write: with None, or with the error."""

_DECLINED: Final = frozenset({errno.EAGAIN, errno.EINVAL, errno.EOPNOTSUPP})
"""Results of a direct write that are no fault of the disk. It would have had to wait, or the file system takes none."""

_log = get_logger("storage")


class Fsyncs:
    """Makes one write at a time durable."""

    def __init__(self, thread: DiskThread, aio: LinuxAio | None = None) -> None:
        """`thread` does the fsyncs if `aio` is None, or takes none."""
        self._disk_thread = thread
        self._aio = aio
        self._has_fallen_back = False
        self._has_written_directly = False
        self._logged_causes: set[str] = set()
        """The reasons for writes through the cache that the node has logged."""
        self._loop: asyncio.AbstractEventLoop | None = None
        """The loop that hears of the ends."""
        self._file: SegmentFile
        self._ended: Ended
        self._direct: tuple[int, bytes] | None = None
        """Offset and data of the request under way; None if it is an fsync."""

    def begin(self, ended: Ended, file: SegmentFile, offset: int, data: bytes) -> None:
        """Begin a durable write of whole blocks. All earlier writes to `file` must be durable.

        `ended` is called on the running loop, unless this raises `DiskFull` or `DiskFailure`.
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
            # Nothing was begun. If the file is the reason, the next way will find out.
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
            # It is not known whether the request has ended.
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
        """Repeat a direct write in the other way, which the rest of its segment takes too."""
        try:
            self.begin(self._ended, self._file, offset, data)
        except BaseException as error:  # noqa: BLE001  whatever it is, the caller waits for an end
            self._ended(error)

    def _leave_direct(self, file: SegmentFile, cause: str) -> None:
        file.close_direct()
        self._log_cache(cause)

    def _log_cache(self, cause: str) -> None:
        """Log each cause once: every segment begins with direct writes again."""
        if cause not in self._logged_causes:
            self._logged_causes.add(cause)
            _log.info("the node writes its log through the cache", cause=cause, until="the next segment")

    def _stop_listening(self) -> None:
        if self._aio is not None and self._loop is not None and not self._loop.is_closed():
            # uvloop's method returns no bool, although its type says so.
            cast(Any, self._loop).remove_reader(self._aio.eventfd)
        self._loop = None

    def close(self) -> None:
        """Wait for the request under way, and free everything. Call it on the thread of the loop."""
        self._stop_listening()
        if self._aio is not None:
            self._aio.close()
            self._aio = None


def aio_for(path: Path) -> LinuxAio | None:
    """Return what can fsync files beside that at `path` without a thread; None if the system can't. Blocks."""
    try:
        aio = LinuxAio()
    except OSError as error:
        _log_fallback("fs.aio-max-nr is reached" if error.errno == errno.EAGAIN else str(error))
        return None
    result = _try_sync(aio, path)
    if result == 0:
        return aio
    _log_fallback("the first fsync timed out" if result is None else os.strerror(result))
    # To free what never ends would take for ever.
    if result is not None:
        with suppress(OSError):
            aio.close()
    return None


def _declined(number: int) -> str:
    return f"the file system declined a direct write: {errno.errorcode.get(number, number)}"


def _log_fallback(cause: str) -> None:
    _log.info("a thread fsyncs the log, without AIO", cause=cause)


def _try_sync(aio: LinuxAio, path: Path) -> int | None:
    """Return the error number of a first fsync, 0 for success; None if it does not end."""
    try:
        with path.open("rb") as file:
            aio.begin_sync(file.fileno())
            poll = select.poll()
            poll.register(aio.eventfd, select.POLLIN)
            poll.poll(TRIAL_MILLISECONDS)
            return aio.result()
    except OSError as error:
        return error.errno or errno.EIO
