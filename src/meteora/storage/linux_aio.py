"""Fsyncs that no thread waits for: Linux does them, and an eventfd says that one has ended.

Handing an fsync to a thread and back costs some 100 microseconds, because the interpreter's lock changes hands twice.
Without this module, a write takes 1.15 times the CPU.

These are the system calls behind `libaio`, called by libc's `syscall`. None of them blocks but `close`.
"""

import ctypes
import os
import sys
from typing import Final

_NUMBERS: Final = {"x86_64": (206, 207, 208, 209), "aarch64": (0, 1, 4, 2)}
"""Of io_setup, io_destroy, io_getevents and io_submit, for 64-bit programs, by machine."""

_FDSYNC: Final = 3
_TELL_EVENTFD: Final = 1


class _Request(ctypes.Structure):
    """`struct iocb` of a machine with little-endian numbers."""

    _fields_ = (
        ("data", ctypes.c_uint64),
        ("key", ctypes.c_uint32),
        ("rw_flags", ctypes.c_int32),
        ("opcode", ctypes.c_uint16),
        ("priority", ctypes.c_int16),
        ("descriptor", ctypes.c_uint32),
        ("buffer", ctypes.c_uint64),
        ("size_bytes", ctypes.c_uint64),
        ("offset", ctypes.c_int64),
        ("reserved", ctypes.c_uint64),
        ("flags", ctypes.c_uint32),
        ("eventfd", ctypes.c_uint32),
    )


class _Event(ctypes.Structure):
    """`struct io_event`."""

    _fields_ = (
        ("data", ctypes.c_uint64),
        ("request", ctypes.c_uint64),
        ("result", ctypes.c_int64),
        ("more", ctypes.c_int64),
    )


class LinuxAio:
    """Fsyncs one file at a time. A caller that no longer waits for a sync can begin the next one."""

    def __init__(self) -> None:
        """Raise `OSError` if the system has no AIO, or none left: `fs.aio-max-nr`."""
        # A 32-bit Python on a 64-bit kernel sees the same machine, but the numbers mean other calls there.
        if sys.platform != "linux" or os.uname().machine not in _NUMBERS or sys.maxsize < 2**32:
            raise OSError("no asynchronous fsync on this system")
        setup, destroy, get_events, submit = map(ctypes.c_long, _NUMBERS[os.uname().machine])
        # With the interpreter's lock: giving it away would cost more than these calls take.
        self._call = ctypes.PyDLL(None, use_errno=True).syscall
        self._call.restype = ctypes.c_long
        context = ctypes.c_ulong()
        self._checked(self._call(setup, ctypes.c_long(1), ctypes.byref(context)))
        self._destroy = (destroy, context)
        self.eventfd = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        """Readable when a sync has ended."""
        self._request = _Request(opcode=_FDSYNC, flags=_TELL_EVENTFD, eventfd=self.eventfd)
        self._event = _Event()
        one = ctypes.c_long(1)
        requests = (ctypes.POINTER(_Request) * 1)(ctypes.pointer(self._request))
        self._submit = (submit, context, one, requests)
        self._get_events = (get_events, context, one, one, ctypes.byref(self._event), None)

    def begin_sync(self, descriptor: int) -> None:
        """Begin an fdatasync of a file. Raise `OSError` if it can't begin: then nothing was synced, nor has failed."""
        self._request.descriptor = descriptor
        self._request.data += 1
        self._checked(self._call(*self._submit))

    def result(self) -> int | None:
        """Return the error number of the sync that was begun last, 0 for success; None if it has not ended."""
        try:
            ended = os.eventfd_read(self.eventfd)
        except BlockingIOError:
            return None
        result = None
        for _ in range(ended):
            self._checked(self._call(*self._get_events))
            if self._event.data == self._request.data:
                result = -int(self._event.result)
        return result

    def close(self) -> None:
        """Wait for the sync under way, and free everything."""
        self._call(*self._destroy)
        os.close(self.eventfd)

    def _checked(self, result: int) -> None:
        if result < 0:
            number = ctypes.get_errno()
            raise OSError(number, os.strerror(number))
