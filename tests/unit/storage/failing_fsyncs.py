"""Real fsyncs that fail, without a broken disk."""

import fcntl
import os
from pathlib import Path


def make_fsyncs_fail(log: Path) -> None:
    """From now on this process's writes to a log, ours or RocksDB's, go nowhere, and its fsyncs fail.

    The open file is replaced by a device that takes all writes and can't be fsynced. Its direct writes are refused.
    """
    for descriptor in Path("/proc/self/fd").iterdir():
        file = descriptor.resolve() if descriptor.is_symlink() else descriptor
        if file.parent == log.resolve() and file.suffix in {".segment", ".log"}:
            is_direct = fcntl.fcntl(int(descriptor.name), fcntl.F_GETFL) & os.O_DIRECT
            nowhere = os.open(os.devnull, os.O_RDONLY if is_direct else os.O_WRONLY)
            os.dup2(nowhere, int(descriptor.name), inheritable=False)
            os.close(nowhere)
