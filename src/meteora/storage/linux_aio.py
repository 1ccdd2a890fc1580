"""Fsyncs and direct writes that no thread waits for: Linux does them, and an eventfd says that one has ended.

Handing an fsync to a thread and back costs some 100 microseconds, because the interpreter's lock changes hands twice.
With its fsync on a thread, a write takes 1.15 times the CPU.

These are the system calls behind `libaio`, called by libc's `syscall`. `close` blocks, and so does a write while the
device's queue is full.
"""

import ctypes
import errno
import mmap
import os
import struct
import sys
from typing import Final

MAX_WRITE_BYTES: Final = 64 << 10

_NUMBERS: Final = {"x86_64": (206, 207, 208, 209), "aarch64": (0, 1, 4, 2)}
"""Of io_setup, io_destroy, io_getevents and io_submit, for 64-bit programs, by machine."""

_REQUEST: Final = struct.Struct("=Q4xiH2xIQQq8xII")
"""`struct iocb` with little-endian numbers: number, flags of the write, operation, descriptor, address, length, offset,
flags of the request, eventfd."""

_EVENT: Final = struct.Struct("=Q8xq8x")
"""`struct io_event`: the number of the request, and its result."""

_REQUEST_AT: Final = MAX_WRITE_BYTES
_EVENT_AT: Final = _REQUEST_AT + 64
"""Their offsets in the memory that the system shares. The data come first, because they must begin at a page."""

_PWRITE: Final = 1
_FDSYNC: Final = 3
_NOWAIT: Final = 8
_TELL_EVENTFD: Final = 1


class LinuxAio:
    """Does one request at a time. A caller that no longer waits for a sync can begin the next request."""

    def __init__(self) -> None:
        """Raise `OSError` if the system has no AIO, or none left: `fs.aio-max-nr`."""
        # A 32-bit Python on a 64-bit kernel sees the same machine, but the numbers mean other calls there.
        if sys.platform != "linux" or os.uname().machine not in _NUMBERS or sys.maxsize < 2**32:
            raise OSError("no asynchronous fsync on this system")
        setup, destroy, get_events, submit = map(ctypes.c_long, _NUMBERS[os.uname().machine])
        # With the interpreter's lock: giving it away would cost more than these calls take.
        self._call = ctypes.PyDLL(None, use_errno=True).syscall
        self._call.restype = ctypes.c_long
        context, one = ctypes.c_ulong(), ctypes.c_long(1)
        _check(self._call(setup, one, ctypes.byref(context)))
        self.eventfd = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        """Readable when a request has ended."""
        self._memory = mmap.mmap(-1, _EVENT_AT + _EVENT.size, flags=mmap.MAP_PRIVATE)
        self._address = ctypes.addressof(ctypes.c_char.from_buffer(self._memory))
        self._submit = (submit, context, one, ctypes.pointer(ctypes.c_void_p(self._address + _REQUEST_AT)))
        self._get_events = (get_events, context, one, one, ctypes.c_void_p(self._address + _EVENT_AT), None)
        self._destroy = (destroy, context)
        self._number = self._size_bytes = 0
        """Of the last request."""

    def begin_sync(self, descriptor: int) -> None:
        """Begin an fdatasync of a file. Raise `OSError` if it can't begin: then nothing was synced, nor has failed."""
        self._size_bytes = 0
        self._begin(_FDSYNC, 0, descriptor, 0, 0)

    def begin_write(self, descriptor: int, offset: int, data: bytes) -> None:
        """Begin to write whole blocks, `MAX_WRITE_BYTES` at most, to a file that is open with `O_DIRECT`.

        Raise `OSError` if it can't begin. Its result is `EAGAIN` if the file system would have had to wait.
        """
        self._size_bytes = len(data)
        self._memory[: len(data)] = data
        self._begin(_PWRITE, _NOWAIT, descriptor, self._address, offset)

    def _begin(self, operation: int, flags: int, descriptor: int, address: int, offset: int) -> None:
        self._number += 1
        self._memory[_REQUEST_AT:_EVENT_AT] = _REQUEST.pack(
            self._number, flags, operation, descriptor, address, self._size_bytes, offset, _TELL_EVENTFD, self.eventfd
        )
        _check(self._call(*self._submit))

    def result(self) -> int | None:
        """Return the error number of the request that was begun last, 0 for success; None if it has not ended."""
        try:
            ended = os.eventfd_read(self.eventfd)
        except BlockingIOError:
            return None
        error: int | None = None
        for _ in range(ended):
            _check(self._call(*self._get_events))
            number, result = _EVENT.unpack_from(self._memory, _EVENT_AT)
            if number == self._number:
                error = errno.EAGAIN if 0 <= result < self._size_bytes else max(-result, 0)
        return error

    def close(self) -> None:
        """Wait for the request under way, and free everything."""
        self._call(*self._destroy)
        os.close(self.eventfd)
        self._memory.close()


def _check(result: int) -> None:
    if result < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))
