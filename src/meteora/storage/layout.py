"""The file names in a data directory, and the location of its *store*, which holds all of a member's data.

In the *flat* layout, which `meteora start` creates, the data directory is the store. In the *nested* layout, which
`meteora etcd` uses where possible, the store is member/store/, because etcd's runbooks copy, mount and replace member/.
`etcd_files` describes the rest of member/, and `layout_migration` converts between the layouts. A store can hold:

    LOCK                        held while a process uses the store (see `meteora.storage.directory_lock`)
    identity                    the member that owns the data (see `meteora.storage.identity`)
    identity-in-state,
    catching-up                 the progress of a new member (see `meteora.storage.data_directory`)
    promises                    the peers' acknowledgements (see `meteora.storage.promises_file`)
    raft/, kv/                  the log and the state; kv-INDEX/ replaces kv/ once a snapshot is installed
    snapshot-in/, snapshot-out/ incoming and outgoing snapshots (see `meteora.state.installation`)
    unfinished-restore/         a staging store, while a backup is being restored (see `meteora.offline.restore`)
    removed-YYYYmmdd-HHMMSS/    the old identity, log and state of a node that was removed and has rejoined
    damaged-YYYYmmdd-HHMMSS/    the same, for a node that has replaced its corrupt instance
    swap                        the progress of an in-place migration from etcd (see `meteora.server.swap.note`)
    auto-tls/                   self-signed certificates

The functions block, and most may raise `OSError`.
"""

import re
from pathlib import Path
from typing import Final

from meteora.errors import DataDirectoryError
from meteora.storage.owners import give_to_owner_of

FLAT: Final = "."
NESTED: Final = "member/store"
"""The two layouts, as paths from the data directory to its store."""

AUTO_TLS: Final = "auto-tls"
PROMISES: Final = "promises"
SWAP: Final = "swap"

UNFINISHED_RESTORE: Final = "unfinished-restore"
"""The staging directory of a restore. No node may start while it exists and `identity` doesn't."""

STAMP: Final = "[0-9]" * 8 + "-" + "[0-9]" * 6 + "*"
"""Glob for the timestamp in the name of a set-aside directory, strict enough not to match installer files."""

_IGNORED_NAMES: Final = re.compile(r"\..*|lost\+found")
"""Names ignored in a data directory: hidden files and lost+found."""

_DATABASES: Final = re.compile(r"raft|kv(-[0-9]+)?")

MEMBER_FILE_NAMES: Final = re.compile(
    rf"{_DATABASES.pattern}|(identity|catching-up|swap)([.]new)?|promises|snapshot-(in|out)|{UNFINISHED_RESTORE}"
    r"|identity-in-state|(removed|damaged)-[0-9]{8}-[0-9-]+"
)
"""Names of all files that hold a member's data. The pattern must also be valid for `grep -E`."""

ALLOWED_NAMES: Final = re.compile(
    rf"{_IGNORED_NAMES.pattern}|{MEMBER_FILE_NAMES.pattern}|LOCK|auto-tls|identity.*|(removed|damaged|reset)-.*"
)
"""Names allowed in a directory that has no identity. Releases 0.5.0 and 0.6.0 kept reset data in reset-*."""

_CREATED_NAMES: Final = re.compile(
    rf"{MEMBER_FILE_NAMES.pattern}|LOCK|auto-tls|(has-)?member|(reset|etcd)-[0-9]{{8}}-[0-9-]+"
)
"""Names that `give_to_owner` chowns, because a node or a command creates them."""


def layout_of(root: Path) -> str:
    """Return `FLAT` or `NESTED`. Raise `DataDirectoryError` if there are two stores, or a move is incomplete."""
    if is_half_moved(root):
        raise DataDirectoryError(
            f"data directory {root}: the move of its data into or out of {NESTED} was interrupted; nothing is lost. "
            "Start `meteora etcd` to move the data in, or run `meteora downgrade` to move it out"
        )
    store = root / NESTED
    return NESTED if (store / "identity").exists() or (store.is_dir() and not member_files(root)) else FLAT


def is_half_moved(root: Path) -> bool:
    """Return whether a change of layout was interrupted. Raise `DataDirectoryError` if there are two stores."""
    inner = {each.name for each in member_files(root / NESTED)}
    if not inner:
        return False
    outer = {each.name for each in member_files(root)}
    if "identity" in inner:
        # The identity moves in last, and out first.
        clashes = outer & {"identity"} | {each.name for each in databases(root)}
    else:
        clashes = outer & inner
    if clashes:
        raise DataDirectoryError(
            f"data directory {root} has two stores: one in {NESTED}, and one beside member/. To use the first, for "
            f"example after member/ was restored or a manual copy was interrupted, move {', '.join(sorted(outer))} "
            f"out of the directory. To use the second instead, move {NESTED} out"
        )
    return bool(outer) and "identity" not in inner


def member_files(store: Path) -> list[Path]:
    """Return the files and directories with a member's data, the identity last."""
    paths = [each for each in store.iterdir() if MEMBER_FILE_NAMES.fullmatch(each.name)] if store.is_dir() else []
    return sorted(paths, key=lambda path: (path.name == "identity", path.name))


def has_member_files(root: Path) -> bool:
    """Return whether a data directory holds any member data, in either layout."""
    return bool(member_files(root) or member_files(root / NESTED))


def contents(path: Path) -> list[Path]:
    """Return the entries in `path`, if it exists, except hidden files and lost+found. Raises `OSError`."""
    return [each for each in path.iterdir() if not _IGNORED_NAMES.fullmatch(each.name)] if path.exists() else []


def old_data_in(path: Path) -> str:
    """Return the name of the latest .before-* directory, in which runbooks keep old data, or "" if there is none."""
    return max((each.name for each in path.glob(".before-[0-9]*")), default="")


def databases(path: Path) -> list[Path]:
    """Return the log directory and the state directories."""
    return [*path.glob("raft"), *sorted(each for each in path.glob("kv*") if _DATABASES.fullmatch(each.name))]


def give_to_owner(root: Path, layout: str = FLAT) -> None:
    """Chown the files created as root in a data directory to the directory's owner. Never raises."""
    if layout == NESTED:
        # If member/ is a volume or a symlink, it can have a different owner.
        give_to_owner_of(root / "member", (each for each in root.glob("member/*") if each.name != "lost+found"))
    give_to_owner_of(root, (each for each in root.glob("*") if _CREATED_NAMES.fullmatch(each.name)))
