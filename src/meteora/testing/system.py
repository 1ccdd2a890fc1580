"""The simulated operating system: wall clock, random secrets, renames and directory fsyncs.

Production code calls these directly, so the simulation patches `Path` and the modules of `_PACKAGES` during a run.
"""

import os
import secrets
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from datetime import datetime, tzinfo
from pathlib import Path
from types import SimpleNamespace
from typing import Final, Self
from unittest.mock import patch

from meteora.durable_files import sync_directory
from meteora.testing.cluster import Cluster
from meteora.testing.disk import Disk

_PACKAGES: Final = tuple(
    f"meteora.{name}" for name in ("durable_files", "node", "offline", "server", "state", "storage")
)


@contextmanager
def replaced(*pairs: tuple[object, object]) -> Iterator[None]:
    """Patch the loaded modules of `_PACKAGES` within the block, given (original, replacement) pairs."""
    replacements = {id(original): replacement for original, replacement in pairs}
    with ExitStack() as patches:
        for module in [module for name, module in sys.modules.items() if name.startswith(_PACKAGES)]:
            for name in [name for name, value in vars(module).items() if id(value) in replacements]:
                patches.enter_context(patch.object(module, name, replacements[id(getattr(module, name))]))
        yield


@contextmanager
def simulated_system(cluster: Cluster) -> Iterator[None]:
    """Make the modules of `_PACKAGES` use the simulated wall clock, secrets, renames and directory fsyncs."""
    random, wall_clock = cluster.random, cluster.loop.wall_clock

    def disk_of(path: Path) -> Disk:
        return cluster.disks[path.relative_to(cluster.files).parts[0]]

    def rename(source: Path, target: Path) -> None:
        disk_of(target).renames.rename(source, target)

    def sync(directory: Path) -> None:
        directory = Path(os.path.normpath(directory))
        if cluster.files in directory.parents:
            disk_of(directory).renames.sync(directory)

    class Calendar(datetime):
        @classmethod
        def now(cls, tz: tzinfo | None = None) -> Self:
            return cls.fromtimestamp(wall_clock(), tz)

    seeded = SimpleNamespace(
        randbits=random.getrandbits,
        randbelow=random.randrange,
        token_bytes=random.randbytes,
        token_urlsafe=lambda size_bytes: random.randbytes(size_bytes).hex(),
    )
    clocks = SimpleNamespace(**{**vars(time), "time": wall_clock})
    with (
        replaced(
            (secrets, seeded), (time, clocks), (time.time, wall_clock), (datetime, Calendar), (sync_directory, sync)
        ),
        patch.multiple(Path, rename=rename, replace=rename),
    ):
        yield
