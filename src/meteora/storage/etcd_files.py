"""etcd's files in a data directory, and the files that keep etcd from starting there.

    member/snap/, member/wal/   etcd's database and log; with --wal-dir the log is elsewhere
    member/wal/fff...fff.wal    the *bar*: it looks like the newest file of the log, and etcd exits at its content
    member/METEORA              the *mark*: a member of Meteora has run here, and member/ has none of etcd's data
    member/flags.json           see `meteora.storage.etcd_flags`
    member/store/               see `meteora.storage.layout`
    member/etcd-DATE-TIME/      has etcd's member/ after a swap. Nothing reads it again
    etcd-DATE-TIME/             the same, beside a flat store
    has-member                  only beside a flat store: member/ had a bar, so its absence means a reset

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

from meteora.durable_files import OWNER_ONLY, make_directory, move, replace_file, sync_directory
from meteora.storage.layout import FLAT, NESTED

MEMBER: Final = "member"
HIDDEN: Final = ".member"
SNAPSHOTS: Final = "member/snap"
DATABASE: Final = "member/snap/db"
LOG: Final = "member/wal"
HAS_MEMBER: Final = "has-member"

BARS: Final = {FLAT: "ffffffffffffffff-ffffffffffffffff.wal", NESTED: "ffffffffffffffff-fffffffffffffffe.wal"}
"""The name of the bar in each layout. Releases 0.5.0 and 0.6.0 know only the first, and refuse the second."""

MARK: Final = "member/METEORA"
_MARK_TEXT: Final = (
    b"This directory belongs to Meteora. The member's data is in store/: deleting this directory destroys it.\n"
    b"If there is no store/ here, the data is in the directory above, and a copy of this one is no backup.\n"
    b"The file in wal/ keeps etcd from starting here. In place of snap/db, `meteora etcd-snapshot` writes a snapshot.\n"
)

_BAR_CONTENT: Final = (8).to_bytes(8, "little") + b"\x08\x02\x10\x01\x1a\x02no\nMeteora keeps etcd from starting.\n"
"""A record with a wrong checksum. etcd 3.4 takes one that it can't parse for a torn one, and cuts it off."""

_LOG_FILE: Final = re.compile(r"[0-9a-f]{16}-[0-9a-f]{16}\.wal")


def log_files(directory: Path) -> list[Path]:
    """Return the files of etcd's log, oldest first."""
    return sorted(filter(_is_log_file, directory.glob("*.wal")))


def _is_log_file(path: Path) -> bool:
    return _LOG_FILE.fullmatch(path.name) is not None and path.name not in BARS.values()


def has_etcd_data(root: Path) -> bool:
    """Return whether member/ has data of etcd. An etcd that fails at the bar has made an empty database before."""
    if log_files(root / LOG):
        return True
    return any((root / SNAPSHOTS).glob("*.snap")) if is_taken_over(root) else (root / SNAPSHOTS).exists()


def trace_of_etcd(root: Path, log_directory: Path | None, *, is_etcds: bool = False) -> str:
    """Return a directory with data of etcd that a swap would not find, or a mark; else an empty text. Never raises.

    A path below `root` is relative. The files that a swap has set aside don't count beside the reset-* of 0.6.0.
    `is_etcds`: the node takes etcd's place. Any other may share a volume with an etcd, so nothing above it counts.
    """

    def found(directory: Path, *patterns: str) -> list[Path]:
        # `Path.glob` gives up at a directory without access, such as lost+found.
        return [Path(name) for each in patterns for name in sorted(glob(each, root_dir=directory, include_hidden=True))]  # noqa: PTH207

    # A waiting node has made a new member/, so `mv member.bak member` puts the old one inside it.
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
    """Return whether a trace is that of a member of Meteora."""
    return Path(trace).name == Path(MARK).name


def is_barred(root: Path) -> bool:
    """Return whether member/ has the bar."""
    return bool(_bars_in(root / LOG))


def is_taken_over(root: Path) -> bool:
    """Return whether member/ is Meteora's."""
    return (root / MARK).exists()


def bar(root: Path, log_directory: Path | None, layout: str) -> None:
    """Keep etcd from starting, durably, by the bar of this layout. `log_directory` is etcd's --wal-dir."""
    rename_bar(root, layout)
    # The name in --wal-dir never changes, because `meteora downgrade` does not know that directory.
    for directory, name in zip(_log_directories(root, log_directory), (BARS[layout], BARS[FLAT]), strict=False):
        if not _bars_in(directory):
            make_directory(directory, OWNER_ONLY)
            replace_file(directory / name, _BAR_CONTENT)
        # A process that was killed may have made the name only.
        sync_directory(directory)
    if layout == FLAT and not (root / HAS_MEMBER).exists():
        replace_file(root / HAS_MEMBER, b"")


def rename_bar(root: Path, layout: str) -> None:
    """Give an existing bar the name for this layout, durably."""
    for path in _bars_in(root / LOG):
        if path.name != BARS[layout]:
            move(path, path.with_name(BARS[layout]))


def _bars_in(directory: Path) -> list[Path]:
    return [directory / name for name in BARS.values() if (directory / name).exists()]


def lift_bar(root: Path, log_directory: Path | None) -> None:
    """Let etcd start again, durably."""
    forget_member(root)
    for directory in _log_directories(root, log_directory):
        for path in _bars_in(directory):
            path.unlink()
            sync_directory(directory)
    with suppress(OSError):
        (root / LOG).rmdir()  # Only if it was made for the bar.


def forget_member(root: Path) -> None:
    """Note, durably, that a missing member/ means no reset."""
    (root / HAS_MEMBER).unlink(missing_ok=True)
    sync_directory(root)


def take_over(root: Path, log_directory: Path | None, layout: str) -> None:
    """Give a member's directory the bar, and then the mark, durably. A mark without a bar shows a deletion."""
    make_directory(root / MEMBER, OWNER_ONLY)
    bar(root, log_directory, layout)
    if not is_taken_over(root):
        write_mark(root)


def write_mark(root: Path) -> None:
    """Write the mark, durably. The text of earlier releases says that member/ has no data, so it must be replaced."""
    replace_file(root / MARK, _MARK_TEXT)


def set_stray_database_aside(root: Path) -> Path | None:
    """Rename a database beside the mark, and return its new path; None if there is none.

    An etcd that fails at the bar leaves an empty one, which backup scripts would copy without an error.
    """
    with suppress(OSError):
        return (root / DATABASE).replace(root / f"{DATABASE}.unused")
    return None


def disown(root: Path) -> None:
    """Note, durably, that member/ is etcd's. Its files may have been copied into one that was Meteora's."""
    (root / MARK).unlink(missing_ok=True)
    sync_directory(root / MEMBER)


def set_etcd_aside(root: Path, target: Path) -> None:
    """Move the database and the log, but not the bar, to the directory `target`, durably. A crash can be resumed."""
    name = target.name
    for part in (LOG, SNAPSHOTS):
        directory = root / part
        if not directory.exists():
            continue
        aside = target / part if can_rename(directory, target.parent) else directory / name
        make_directory(aside, OWNER_ONLY)
        for path in directory.iterdir():
            if path.name not in (*BARS.values(), name) and not (aside / path.name).exists():
                move(path, aside / path.name)
    with suppress(OSError):
        (root / SNAPSHOTS).rmdir()


def can_rename(source: Path, target: Path) -> bool:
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
