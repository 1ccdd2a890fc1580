"""The names of open directories, for messages.

A process reaches its data through descriptors (`meteora.storage.open_directory`), by paths such as
`/proc/self/fd/7/raft`. Errors and log lines show the path that the user gave instead, also in the texts of RocksDB.
"""

import re
from typing import Final

NAMES: Final[dict[str, str]] = {}
"""The user's path of each open directory, by the path of its descriptor."""

_DESCRIPTOR: Final = re.compile(r"/proc/self/fd/[0-9]+")


def with_names(text: str) -> str:
    """Return a text with the names of the directories that are open now."""
    return _DESCRIPTOR.sub(lambda found: NAMES.get(found[0], found[0]), text)


def directory_of(path: str) -> str:
    """Return the name of the outermost open directory that holds a path; an empty text if none does."""
    named = f"{with_names(path)}/"
    return min((name for name in list(NAMES.values()) if named.startswith(f"{name}/")), key=len, default="")
