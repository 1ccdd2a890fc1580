"""Disks that take time, as those of a cloud: each write is late, many are under way, and there is no volatile cache.

A disk is ext4 on a loop device, on a file in the memory of a FUSE server. So all systems wait alike, however they ask
for an fsync. The mounts are in a namespace of this process, and end with it. The formats are those of `linux/fuse.h`.
"""

import ctypes
import errno
import mmap
import os
import select
import struct
import subprocess
import sys
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from enum import IntEnum
from pathlib import Path
from time import monotonic
from typing import Final

from bench.processes import emulating

DISK_BYTES: Final = 1 << 30
BLOCK_BYTES: Final = 4_096
MAX_WRITE_BYTES: Final = 1 << 20
DEVICE: Final = "/dev/fuse"

_LIBC: Final = ctypes.CDLL(None, use_errno=True)
_CLONE_NEWNS: Final = 0x20000
_MS_REC_PRIVATE: Final = 1 << 14 | 1 << 18
_MNT_DETACH: Final = 2


class _Opcode(IntEnum):
    FORGET = 2
    GETATTR = 3
    SETATTR = 4
    OPEN = 14
    READ = 15
    WRITE = 16
    STATFS = 17
    RELEASE = 18
    INIT = 26
    INTERRUPT = 36
    BATCH_FORGET = 42


_REQUEST: Final = struct.Struct("<4xIQ32xQI20x")
"""Opcode and id of a request. For a read or write also offset and size, and the data follow."""
_RESPONSE: Final = struct.Struct("<IiQ")
"""Length, negative error, and the request's id."""

_FEATURES: Final = 1 | 1 << 5 | 1 << 15 | 1 << 22
"""Asynchronous reads, big writes, asynchronous direct I/O, and a limit of pages."""
_OPEN_FLAGS: Final = 1 | 1 << 6
"""Direct I/O, with parallel writes."""
_ATTRIBUTES: Final = struct.pack("<Q8xQQ44xII12xI4x", 3_600, 1, DISK_BYTES, 0o100600, 1, BLOCK_BYTES)
"""Seconds for which they hold, inode, size, mode, links, and block size."""
_BODIES: Final[dict[int, bytes]] = {
    # Version 7.38, the features, 64 requests at a time with congestion at 60, and the size of a write.
    _Opcode.INIT: struct.pack("<II4xIHHI4xH34x", 7, 38, _FEATURES, 64, 60, MAX_WRITE_BYTES, MAX_WRITE_BYTES >> 12),
    _Opcode.GETATTR: _ATTRIBUTES,
    _Opcode.SETATTR: _ATTRIBUTES,
    _Opcode.OPEN: struct.pack("<8xI4x", _OPEN_FLAGS),
    _Opcode.STATFS: bytes(80),
    _Opcode.RELEASE: b"",
}
_UNANSWERED: Final = (_Opcode.FORGET, _Opcode.INTERRUPT, _Opcode.BATCH_FORGET)


def are_possible() -> bool:
    """Return whether this process has root's rights, FUSE and loop devices."""
    return os.geteuid() == 0 and all(os.access(path, os.W_OK) for path in (DEVICE, "/dev/loop-control"))


@contextmanager
def slow_disks(folders: Sequence[Path], write_seconds: float) -> Iterator[None]:
    """Make these folders, each with a disk of its own, for this thread and the processes that it starts."""
    _check(_LIBC.unshare(_CLONE_NEWNS))
    _check(_LIBC.mount(b"none", b"/", None, _MS_REC_PRIVATE, None))
    images = [folder.with_suffix(".disk") for folder in folders]
    with ExitStack() as made:
        descriptors = [_mount_image(image, made) for image in images]
        made.enter_context(emulating(__name__, write_seconds, descriptors))
        for folder, image in zip(folders, images, strict=True):
            _mount_disk(image, folder, made)
        yield


def _mount_image(image: Path, made: ExitStack) -> int:
    image.touch()
    descriptor = os.open(DEVICE, os.O_RDWR | os.O_NONBLOCK)
    options = b"fd=%d,rootmode=100000,user_id=0,group_id=0" % descriptor
    _check(_LIBC.mount(b"disk", bytes(image), b"fuse", 0, options))
    made.callback(_LIBC.umount2, bytes(image), _MNT_DETACH)
    return descriptor


def _mount_disk(image: Path, folder: Path, made: ExitStack) -> None:
    attach = ["losetup", "--find", "--show", "--direct-io=on", f"--sector-size={BLOCK_BYTES}", str(image)]
    device = subprocess.check_output(attach, text=True).strip()
    try:
        subprocess.check_call(["mkfs.ext4", "-q", "-E", "nodiscard,lazy_journal_init=1", device])
        folder.mkdir()
        _check(_LIBC.mount(device.encode(), bytes(folder), b"ext4", 0, b"nobarrier,noinit_itable"))
        made.callback(_LIBC.umount2, bytes(folder), _MNT_DETACH)
    finally:
        # A device that is mounted stays until it is unmounted.
        subprocess.check_call(["losetup", "--detach", device])


def _check(result: int) -> None:
    if result:
        raise OSError(ctypes.get_errno(), f"a slow disk can't be mounted: {os.strerror(ctypes.get_errno())}")


def _response(request: bytearray, disk: mmap.mmap) -> tuple[bytes, bool]:
    """Serve a request. Return its response, if it has one, and whether that has to wait."""
    opcode, unique, offset, size = _REQUEST.unpack_from(request)
    body = _BODIES.get(opcode)
    if opcode in _UNANSWERED:
        return b"", False
    if opcode == _Opcode.READ:
        body = disk[offset : offset + size]
    elif opcode == _Opcode.WRITE:
        disk[offset : offset + size] = memoryview(request)[_REQUEST.size : _REQUEST.size + size]
        body = struct.pack("<I4x", size)
    if body is None:
        # Among these is fsync, which the kernel then skips.
        return _RESPONSE.pack(_RESPONSE.size, -errno.ENOSYS, unique), False
    return _RESPONSE.pack(_RESPONSE.size + len(body), 0, unique) + body, opcode == _Opcode.WRITE


def _serve(descriptors: Sequence[int], write_seconds: float) -> None:
    disks = {each: mmap.mmap(-1, DISK_BYTES, flags=mmap.MAP_PRIVATE) for each in descriptors}
    request, due = bytearray(MAX_WRITE_BYTES + BLOCK_BYTES), deque[tuple[float, int, bytes]]()
    while True:
        timeout_seconds = max(due[0][0] - monotonic(), 0) if due else None
        for descriptor in select.select([sys.stdin.fileno(), *disks], [], [], timeout_seconds)[0]:
            if descriptor not in disks:
                return
            try:
                os.readv(descriptor, [request])
            except BlockingIOError:
                continue
            response, waits = _response(request, disks[descriptor])
            if waits:
                due.append((monotonic() + write_seconds, descriptor, response))
            elif response:
                os.write(descriptor, response)
        while due and due[0][0] <= monotonic():
            os.write(*due.popleft()[1:])


if __name__ == "__main__":
    _serve([int(word) for word in sys.argv[2:]], float(sys.argv[1]))
