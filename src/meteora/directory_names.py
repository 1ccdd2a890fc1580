"""User-facing paths of open directories, for messages.

A node accesses its data through file descriptors (`meteora.storage.open_directory`), using paths such as
`/proc/self/fd/7/raft`. `with_names` replaces them in a message with the user-supplied paths.
"""

import re
from typing import Final

NAMES: Final[dict[str, str]] = {}
"""The user-supplied path of each open directory, keyed by its descriptor path."""

_DESCRIPTOR: Final = re.compile(r"/proc/self/fd/[0-9]+")


def with_names(text: str) -> str:
    """Replace the descriptor paths of open directories in `text` with their user-supplied paths."""
    return _DESCRIPTOR.sub(lambda found: NAMES.get(found[0], found[0]), text)


def directory_of(path: str) -> str:
    """Return the name of the outermost open directory that contains `path`, or an empty string."""
    named = f"{with_names(path)}/"
    return min((name for name in list(NAMES.values()) if named.startswith(f"{name}/")), key=len, default="")
