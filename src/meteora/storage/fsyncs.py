"""Fsyncs that the event loop does not wait for: by the system itself where it can, by a thread elsewhere."""

import asyncio
import errno
import os
import select
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, cast

from meteora.observability.logs import get_logger
from meteora.storage.disk_thread import DiskThread
from meteora.storage.linux_aio import LinuxAio
from meteora.storage.segment_files import SegmentFile

TRIAL_MILLISECONDS: Final = 5000
"""Longest wait for the first fsync by the system. A sandbox may take it and never end it."""

Ended = Callable[[BaseException | None], object]
"""Called at the end of a write: with None, or with the error."""

_log = get_logger("storage")


class Fsyncs:
    """Fsyncs one file at a time."""

    def __init__(self, thread: DiskThread, aio: LinuxAio | None = None) -> None:
        """Let `aio` do them, or `thread` if it is None or takes none."""
        self._disk_thread = thread
        self._aio = aio
        self._has_fallen_back = False
        self._loop: asyncio.AbstractEventLoop | None = None
        """The loop that hears of the ends."""
        self._file: SegmentFile
        self._ended: Ended

    def begin(self, file: SegmentFile, ended: Ended) -> None:
        """Begin to make durable what was written to `file`. `ended` is called on the running loop."""
        if self._aio is None or not self._try_begin(self._aio, file, ended):
            self._disk_thread.begin(file.sync, ended)

    def _try_begin(self, aio: LinuxAio, file: SegmentFile, ended: Ended) -> bool:
        loop = asyncio.get_running_loop()
        if loop is not self._loop:
            self._stop_listening()
            self._loop = loop
            loop.add_reader(aio.eventfd, self._end, aio)
        self._file, self._ended = file, ended
        try:
            aio.begin_sync(file.descriptor)
        except OSError as error:
            # Nothing was begun. If the file is the reason, the thread will find out.
            if not self._has_fallen_back:
                self._has_fallen_back = True
                _log_fallback(str(error))
            return False
        return True

    def _end(self, aio: LinuxAio) -> None:
        try:
            number = aio.result()
        except OSError as error:
            # It is not known whether the sync has ended.
            number = error.errno or errno.EIO
        if number is not None:
            self._ended(self._file.failed(number) if number else None)

    def _stop_listening(self) -> None:
        if self._aio is not None and self._loop is not None and not self._loop.is_closed():
            # uvloop's method returns no bool, although its type says so.
            cast(Any, self._loop).remove_reader(self._aio.eventfd)
        self._loop = None

    def close(self) -> None:
        """Wait for the sync under way, and free everything. Call it on the thread of the loop."""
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
    _log_fallback("the first fsync did not end" if result is None else os.strerror(result))
    # To free what never ends would take for ever.
    if result is not None:
        with suppress(OSError):
            aio.close()
    return None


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
