"""etcd's files in a data directory, and the files that prevent etcd from starting there.

    member/snap/, member/wal/   etcd's database and log; with --wal-dir the log is elsewhere
    member/wal/fff...fff.wal    the *guard file*: etcd reads it as its newest log file, and exits with an error
    member/METEORA              the *marker*: Meteora has taken over member/
    member/flags.json           see `meteora.storage.etcd_flags`
    member/store/               see `meteora.storage.layout`
    member/etcd-DATE-TIME/      etcd's member/ after an in-place migration. Meteora never reads it again
    etcd-DATE-TIME/             the same, in the flat layout
    has-member                  flat layout only: member/ had a guard file, so a missing member/ means a reset

Rule: the guard file stays in place from `write_guard_file` until `remove_guard_file`, even while etcd's files are moved
away.

Most functions block, and may raise `OSError`.
"""

import errno
import os
import re
from contextlib import suppress
from glob import glob
from pathlib import Path
from typing import Final

from meteora.durable_files import OWNER_ONLY, make_directory, move, replace_file, sync_directory
from meteora.storage.layout import FLAT, NESTED

MEMBER: Final = "member"
HIDDEN: Final = ".member"
SNAPSHOTS: Final = "member/snap"
DATABASE: Final = "member/snap/db"
LOG: Final = "member/wal"
HAS_MEMBER: Final = "has-member"

GUARD_FILES: Final = {FLAT: "ffffffffffffffff-ffffffffffffffff.wal", NESTED: "ffffffffffffffff-fffffffffffffffe.wal"}
"""The guard file's name in each layout. Releases 0.5.0 and 0.6.0 accept only the flat layout's name."""

MARK: Final = "member/METEORA"
_MARK_TEXT: Final = (
    b"This directory belongs to Meteora. The member's data is in store/: deleting this directory destroys it.\n"
    b"If there is no store/ here, the data is in the directory above, and a copy of this one is no backup.\n"
    b"The file in wal/ keeps etcd from starting here. In place of snap/db, `meteora etcd-snapshot` writes a snapshot.\n"
)

_GUARD_CONTENT: Final = (8).to_bytes(8, "little") + b"\x08\x02\x10\x01\x1a\x02no\nMeteora keeps etcd from starting.\n"
"""A well-formed record with a wrong checksum. etcd 3.4 would truncate an unparsable record as a torn write."""

_LOG_FILE: Final = re.compile(r"[0-9a-f]{16}-[0-9a-f]{16}\.wal")


def log_files(directory: Path) -> list[Path]:
    """Return etcd's log files, oldest first."""
    return sorted(filter(_is_log_file, directory.glob("*.wal")))


def _is_log_file(path: Path) -> bool:
    return _LOG_FILE.fullmatch(path.name) is not None and path.name not in GUARD_FILES.values()


def has_etcd_data(root: Path) -> bool:
    """Return whether member/ holds etcd data.

    Once the marker exists, a database alone doesn't count: etcd creates an empty one before the guard file stops it.
    """
    if log_files(root / LOG):
        return True
    return any((root / SNAPSHOTS).glob("*.snap")) if is_taken_over(root) else (root / SNAPSHOTS).exists()


def trace_of_etcd(root: Path, log_directory: Path | None, *, is_etcds: bool = False) -> str:
    """Return the path of a marker, or of etcd data that an in-place migration would miss, or "". Never raises.

    The path is absolute, or relative to `root`. Files set aside by a migration are ignored if a reset-* directory from
    0.6.0 exists. Parent directories are searched only if the node replaces etcd (`is_etcds`), because other nodes may
    share a volume with etcd.
    """

    def found(directory: Path, *patterns: str) -> list[Path]:
        # `Path.glob` stops at an inaccessible directory, such as lost+found.
        return [Path(name) for each in patterns for name in sorted(glob(each, root_dir=directory, include_hidden=True))]  # noqa: PTH207

    # A node that waits for its data creates a new member/, so `mv member.bak member` puts the old one inside it.
    if marks := found(root, "METEORA", "*/METEORA", f"*/{MARK}", "member/*/METEORA"):
        return str(marks[0])
    if inside := found(root, "member/*/snap/db"):
        return str(inside[0].parent)
    if os.path.isdir(root / HIDDEN):  # noqa: PTH112  `Path.is_dir` raises for a directory without access
        return HIDDEN
    if log_directory and any(map(_is_log_file, found(log_directory, "*.wal"))):
        return str(log_directory.absolute())
    for above in Path(os.path.realpath(root)).parents if is_etcds else ():
        with suppress(OSError):
            if has_etcd_data(above):
                return str(above / MEMBER)
    databases = found(root, "snap/db", "*/snap/db", f"*/{DATABASE}")
    logs = filter(_is_log_file, found(root, "*.wal", "*/*.wal", "*/wal/*.wal", f"*/{LOG}/*.wal"))
    ignored = {Path(MEMBER), *(found(root, "etcd-[0-9]*") if found(root, "reset-[0-9]*") else ())}
    return next((str(path.parent) for path in (*databases, *logs) if ignored.isdisjoint(path.parents)), "")


def is_mark(trace: str) -> bool:
    """Return whether a result of `trace_of_etcd` is a Meteora marker."""
    return Path(trace).name == Path(MARK).name


def has_guard_file(root: Path) -> bool:
    """Return whether member/ contains the guard file."""
    return bool(_guard_files_in(root / LOG))


def is_taken_over(root: Path) -> bool:
    """Return whether member/ contains the marker, and so belongs to Meteora."""
    return (root / MARK).exists()


def write_guard_file(root: Path, log_directory: Path | None, layout: str) -> None:
    """Durably create the guard file for `layout`, so that etcd can't start. `log_directory` is etcd's --wal-dir."""
    rename_guard_file(root, layout)
    # The name in --wal-dir never changes, because `meteora downgrade` does not touch that directory.
    for directory, name in zip(
        _log_directories(root, log_directory), (GUARD_FILES[layout], GUARD_FILES[FLAT]), strict=False
    ):
        if not _guard_files_in(directory):
            make_directory(directory, OWNER_ONLY)
            replace_file(directory / name, _GUARD_CONTENT)
        # A killed process may have created the file without fsyncing the directory.
        sync_directory(directory)
    if layout == FLAT and not (root / HAS_MEMBER).exists():
        replace_file(root / HAS_MEMBER, b"")


def rename_guard_file(root: Path, layout: str) -> None:
    """Durably rename an existing guard file to its name in `layout`."""
    for path in _guard_files_in(root / LOG):
        if path.name != GUARD_FILES[layout]:
            move(path, path.with_name(GUARD_FILES[layout]))


def _guard_files_in(directory: Path) -> list[Path]:
    return [directory / name for name in GUARD_FILES.values() if (directory / name).exists()]


def remove_guard_file(root: Path, log_directory: Path | None) -> None:
    """Durably remove the guard files, so that etcd can start again."""
    forget_member(root)
    for directory in _log_directories(root, log_directory):
        for path in _guard_files_in(directory):
            path.unlink()
            sync_directory(directory)
    with suppress(OSError):
        (root / LOG).rmdir()  # Succeeds only if it held nothing but the guard file.


def forget_member(root: Path) -> None:
    """Durably remove `has-member`, so that a missing member/ no longer indicates a reset."""
    (root / HAS_MEMBER).unlink(missing_ok=True)
    sync_directory(root)


def take_over(root: Path, log_directory: Path | None, layout: str) -> None:
    """Durably create the guard file, then the marker. A marker without a guard file thus indicates a deletion."""
    make_directory(root / MEMBER, OWNER_ONLY)
    write_guard_file(root, log_directory, layout)
    if not is_taken_over(root):
        write_mark(root)


def write_mark(root: Path) -> None:
    """Durably write the marker, replacing the text from earlier releases, which claims that member/ has no data."""
    replace_file(root / MARK, _MARK_TEXT)


def set_stray_database_aside(root: Path) -> Path | None:
    """Rename a stray etcd database in Meteora's member/. Return its new path, or None if nothing was renamed.

    When the guard file stops etcd, etcd leaves an empty database, which backup scripts would copy without an error.
    """
    with suppress(OSError):
        return (root / DATABASE).replace(root / f"{DATABASE}.unused")
    return None


def disown(root: Path) -> None:
    """Durably remove the marker. etcd's files may have been copied into a member/ that belonged to Meteora."""
    (root / MARK).unlink(missing_ok=True)
    sync_directory(root / MEMBER)


def set_etcd_aside(root: Path, target: Path) -> None:
    """Durably move etcd's database and log, except the guard file, to `target`. Resumable after a crash.

    If their directory is on another mount, they move to a subdirectory of it named like `target`.
    """
    name = target.name
    for part in (LOG, SNAPSHOTS):
        directory = root / part
        if not directory.exists():
            continue
        aside = target / part if can_rename(directory, target.parent) else directory / name
        make_directory(aside, OWNER_ONLY)
        for path in directory.iterdir():
            if path.name not in (*GUARD_FILES.values(), name) and not (aside / path.name).exists():
                move(path, aside / path.name)
    with suppress(OSError):
        (root / SNAPSHOTS).rmdir()


def can_rename(source: Path, target: Path) -> bool:
    """Return whether files can be renamed between two directories, which requires the same mount."""
    try:
        # Linux compares the mounts before it looks up the file. Two mounts can share a device.
        (source / "no such file").rename(target / "no such file")
    except OSError as error:
        if error.errno == errno.EXDEV:
            return False
    return source.stat().st_dev == target.stat().st_dev


def _log_directories(root: Path, log_directory: Path | None) -> list[Path]:
    return [root / LOG, *([log_directory] if log_directory else [])]
