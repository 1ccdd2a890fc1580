"""Fsyncs and direct writes through Linux AIO. An eventfd signals completion.

Handing an fsync to a thread and back costs about 100 microseconds, because the GIL changes hands twice. That makes a
write use 1.15 times as much CPU.

This module makes the system calls behind `libaio` through libc's `syscall`. `close` blocks, and so does a write while
the device queue is full.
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
"""System call numbers of io_setup, io_destroy, io_getevents and io_submit for 64-bit programs, by architecture."""

_REQUEST: Final = struct.Struct("=Q4xiH2xIQQq8xII")
"""Little-endian `struct iocb`: request number, write flags, operation, descriptor, address, length, offset, request
flags, eventfd.
"""

_EVENT: Final = struct.Struct("=Q8xq8x")
"""`struct io_event`: the number of the request, and its result."""

_REQUEST_AT: Final = MAX_WRITE_BYTES
_EVENT_AT: Final = _REQUEST_AT + 64
"""Offsets of both structs in the buffer passed to the kernel. The data comes first, since it must be page-aligned."""

_PWRITE: Final = 1
_FDSYNC: Final = 3
_NOWAIT: Final = 8
_FLAG_RESFD: Final = 1


class LinuxAio:
    """An AIO context for one request at a time. A caller may abandon a sync and submit the next request."""

    def __init__(self) -> None:
        """Create the context. Raises `OSError` if AIO is unsupported or `fs.aio-max-nr` is reached."""
        # A 32-bit Python on a 64-bit kernel reports the same machine, but uses different system call numbers.
        if sys.platform != "linux" or os.uname().machine not in _NUMBERS or sys.maxsize < 2**32:
            raise OSError("no asynchronous fsync on this system")
        setup, destroy, get_events, submit = map(ctypes.c_long, _NUMBERS[os.uname().machine])
        # Keep the GIL: releasing it would cost more than these calls do.
        self._call = ctypes.PyDLL(None, use_errno=True).syscall
        self._call.restype = ctypes.c_long
        context, one = ctypes.c_ulong(), ctypes.c_long(1)
        _check(self._call(setup, one, ctypes.byref(context)))
        self.eventfd = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        """A descriptor that becomes readable when a request completes."""
        self._memory = mmap.mmap(-1, _EVENT_AT + _EVENT.size, flags=mmap.MAP_PRIVATE)
        self._address = ctypes.addressof(ctypes.c_char.from_buffer(self._memory))
        self._submit = (submit, context, one, ctypes.pointer(ctypes.c_void_p(self._address + _REQUEST_AT)))
        self._get_events = (get_events, context, one, one, ctypes.c_void_p(self._address + _EVENT_AT), None)
        self._destroy = (destroy, context)
        self._number = self._size_bytes = 0
        """The number and size of the latest request."""

    def begin_sync(self, descriptor: int) -> None:
        """Submit an fdatasync. Raises `OSError` if submission fails, in which case no sync was attempted."""
        self._size_bytes = 0
        self._begin(_FDSYNC, 0, descriptor, 0, 0)

    def begin_write(self, descriptor: int, offset: int, data: bytes) -> None:
        """Submit a write of whole blocks, at most `MAX_WRITE_BYTES`, to a file opened with `O_DIRECT`.

        Raises `OSError` if submission fails. The result is `EAGAIN` if the write would block or is incomplete.
        """
        self._size_bytes = len(data)
        self._memory[: len(data)] = data
        self._begin(_PWRITE, _NOWAIT, descriptor, self._address, offset)

    def _begin(self, operation: int, flags: int, descriptor: int, address: int, offset: int) -> None:
        self._number += 1
        self._memory[_REQUEST_AT:_EVENT_AT] = _REQUEST.pack(
            self._number, flags, operation, descriptor, address, self._size_bytes, offset, _FLAG_RESFD, self.eventfd
        )
        _check(self._call(*self._submit))

    def result(self) -> int | None:
        """Consume the completions. Return the latest request's errno, 0 on success, or None if it isn't among them."""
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
        """Wait for the request in flight, and release all resources."""
        self._call(*self._destroy)
        os.close(self.eventfd)
        self._memory.close()


def _check(result: int) -> None:
    if result < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))
