"""The file `promises`, which preserves the peers' acknowledged terms and indexes (promises) across restarts.

    {"format_version": 1, "by_instance": {"INSTANCE_ID": [term, committed index, accepted index]}, "checksum": "..."}

The node overwrites the file in place, and never fsyncs it. Older content is still valid, and an unreadable file counts
as empty. The only consequence is that the node detects fewer stale copies of data directories.
"""

import json
import os
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from meteora.storage.identity import checksum_of
from meteora.storage.layout import PROMISES

_FORMAT_VERSION: Final = 1

Numbers = tuple[int, int, int]


def read_promises(directory: Path) -> dict[int, Numbers]:
    """Return each peer's acknowledged term and indexes by instance id. An unreadable file counts as empty."""
    with suppress(OSError, ValueError, TypeError, KeyError, AttributeError):
        fields = json.loads((directory / PROMISES).read_bytes())
        if fields.pop("checksum") == checksum_of(fields) and fields["format_version"] == _FORMAT_VERSION:
            return {int(instance_id): tuple(numbers) for instance_id, numbers in fields["by_instance"].items()}
    return {}


def create_promises(directory: Path) -> None:
    """Create the file if missing. It shows that a release after 0.4.0 has used the directory. Raises `OSError`."""
    if not (directory / PROMISES).exists():
        write_promises(directory, {})


def write_promises(directory: Path, by_instance: Mapping[int, Numbers]) -> None:
    """Store each peer's acknowledged term and indexes. Raises `OSError`."""
    fields = {"format_version": _FORMAT_VERSION, "by_instance": {str(key): each for key, each in by_instance.items()}}
    content = json.dumps({**fields, "checksum": checksum_of(fields)}).encode() + b"\n"
    with os.fdopen(os.open(directory / PROMISES, os.O_WRONLY | os.O_CREAT, 0o660), "wb") as file:
        file.write(content)
        file.truncate()
