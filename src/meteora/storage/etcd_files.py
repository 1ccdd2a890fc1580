"""etcd's files in a data directory, and the files that keep etcd from starting there.

    member/snap/, member/wal/   etcd's database and log; with --wal-dir the log is elsewhere
    member/wal/fff...fff.wal    the *bar*: it looks like the newest file of the log, and etcd exits at its content
    member/METEORA              says that member/ is Meteora's, and has none of etcd's data
    member/flags.json           see `meteora.storage.etcd_flags`
    has-member                  says that member/ had a bar. Without member/, the directory was reset
    etcd-YYYYmmdd-HHMMSS/       has etcd's member/ after a swap. Nothing reads it again

Rule: from `bar` to `lift_bar`, the bar is in place at every instant. etcd's files move away from around it.

All functions block, and raise `OSError`.
"""

import errno
import os
import re
from contextlib import suppress
from glob import glob
from pathlib import Path
from typing import Final

from meteora.storage.durable_files import OWNER_ONLY, make_directory, move, replace_file, sync_directory

MEMBER: Final = "member"
HIDDEN: Final = ".member"
SNAPSHOTS: Final = "member/snap"
DATABASE: Final = "member/snap/db"
LOG: Final = "member/wal"
HAS_MEMBER: Final = "has-member"

BAR: Final = "ffffffffffffffff-ffffffffffffffff.wal"

_MARK: Final = "member/METEORA"
_MARK_TEXT: Final = (
    b"Meteora has its data beside this directory, which keeps etcd from starting here.\n"
    b"If you delete this directory, the node sets its data aside, and starts without any.\n"
)

_BAR_CONTENT: Final = (8).to_bytes(8, "little") + b"\x08\x02\x10\x01\x1a\x02no\nMeteora keeps etcd from starting.\n"
"""A record with a wrong checksum. etcd 3.4 takes one that it can't parse for a torn one, and cuts it off."""

_LOG_FILE: Final = re.compile(r"[0-9a-f]{16}-[0-9a-f]{16}\.wal")


def log_files(directory: Path) -> list[Path]:
    """Return the files of etcd's log, oldest first."""
    return sorted(filter(_is_log_file, directory.glob("*.wal")))


def _is_log_file(path: Path) -> bool:
    return _LOG_FILE.fullmatch(path.name) is not None and path.name != BAR


def has_etcd_data(root: Path) -> bool:
    """Return whether member/ has data of etcd. An etcd that fails at the bar has made an empty database before."""
    if log_files(root / LOG):
        return True
    return any((root / SNAPSHOTS).glob("*.snap")) if is_taken_over(root) else (root / SNAPSHOTS).exists()


def trace_of_etcd(root: Path, log_directory: Path | None, *, is_etcds: bool = False) -> str:
    """Return a directory with data of etcd that a swap would not find; empty if there is none. Never raises.

    A path below `root` is relative. The files that a swap has set aside don't count after a reset.
    `is_etcds`: the node takes etcd's place. Any other may share a volume with an etcd, so nothing above it counts.
    """

    def found(directory: Path, *patterns: str) -> list[Path]:
        # `Path.glob` gives up at a directory without access, such as lost+found.
        return [Path(name) for each in patterns for name in sorted(glob(each, root_dir=directory, include_hidden=True))]  # noqa: PTH207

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


def is_barred(root: Path) -> bool:
    """Return whether member/ has the bar."""
    return (root / LOG / BAR).exists()


def is_taken_over(root: Path) -> bool:
    """Return whether member/ is Meteora's."""
    return (root / _MARK).exists()


def was_reset(root: Path) -> bool:
    """Return whether the member/ that had the bar was deleted or emptied."""
    return (root / HAS_MEMBER).exists() and not (is_barred(root) or is_taken_over(root) or has_etcd_data(root))


def bar(root: Path, log_directory: Path | None) -> None:
    """Keep etcd from starting, durably. `log_directory` is its --wal-dir."""
    for directory in _log_directories(root, log_directory):
        if not (directory / BAR).exists():
            make_directory(directory, OWNER_ONLY)
            replace_file(directory / BAR, _BAR_CONTENT)
        # A process that was killed may have made the name only.
        sync_directory(directory)
    if not (root / HAS_MEMBER).exists():
        replace_file(root / HAS_MEMBER, b"")


def lift_bar(root: Path, log_directory: Path | None) -> None:
    """Let etcd start again, durably."""
    forget_member(root)
    for directory in _log_directories(root, log_directory):
        if (directory / BAR).exists():
            (directory / BAR).unlink()
            sync_directory(directory)
    with suppress(OSError):
        (root / LOG).rmdir()  # Only if it was made for the bar.


def forget_member(root: Path) -> None:
    """Note, durably, that a missing member/ means no reset."""
    (root / HAS_MEMBER).unlink(missing_ok=True)
    sync_directory(root)


def take_over(root: Path, log_directory: Path | None) -> None:
    """Give a directory without etcd's data a member/ with the bar, durably."""
    if not is_taken_over(root):
        make_directory(root / MEMBER, OWNER_ONLY)
        replace_file(root / _MARK, _MARK_TEXT)
    bar(root, log_directory)


def disown(root: Path) -> None:
    """Note, durably, that member/ is etcd's. Its files may have been copied into one that was Meteora's."""
    (root / _MARK).unlink(missing_ok=True)
    sync_directory(root / MEMBER)


def set_etcd_aside(root: Path, name: str) -> None:
    """Move the database and the log, but not the bar, to the directory `name`, durably. A crash can be resumed."""
    for part in (LOG, SNAPSHOTS):
        directory = root / part
        if not directory.exists():
            continue
        aside = root / name / part if _can_rename(directory, root) else directory / name
        make_directory(aside, OWNER_ONLY)
        for path in directory.iterdir():
            if path.name not in (BAR, name) and not (aside / path.name).exists():
                move(path, aside / path.name)
    with suppress(OSError):
        (root / SNAPSHOTS).rmdir()


def _can_rename(source: Path, target: Path) -> bool:
    """Return whether a file can be renamed from one directory to another: it can't leave its mount."""
    try:
        # Linux compares the mounts before it looks for the file. Two mounts can have one device.
        (source / "no such file").rename(target / "no such file")
    except OSError as error:
        if error.errno == errno.EXDEV:
            return False
    return source.stat().st_dev == target.stat().st_dev


def _log_directories(root: Path, log_directory: Path | None) -> list[Path]:
    return [root / LOG, *([log_directory] if log_directory else [])]
