"""The file member/flags.json: the settings of the last `meteora etcd` run that a rollback to etcd needs."""

import json
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from meteora.durable_files import replace_file

_FILE: Final = "member/flags.json"


class EtcdFlags(NamedTuple):
    """The content of the file."""

    has_peer_tls: bool
    data_directory: str
    """The absolute path of --data-dir. The file may be read from a copy at another path."""
    log_directory: str
    """The absolute path of --wal-dir; empty without that flag."""


def read_flags(root: Path) -> EtcdFlags | None:
    """Return the flags stored in a data directory, or None if they can't be read. This call blocks."""
    with suppress(OSError, ValueError):
        match json.loads((root / _FILE).read_bytes()):
            case {"has_peer_tls": bool(has_peer_tls), "data_directory": str(data), "log_directory": str(log)}:
                return EtcdFlags(has_peer_tls, data, log)
    return None


def note_flags(root: Path, flags: EtcdFlags) -> None:
    """Store the flags if they have changed, ignoring I/O errors. This call blocks."""
    if read_flags(root) != flags:
        with suppress(OSError):  # The node must start even on a full disk.
            (root / _FILE).unlink(missing_ok=True)
            replace_file(root / _FILE, json.dumps(flags._asdict()).encode() + b"\n")
