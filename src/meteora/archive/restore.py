"""Point-in-time recovery from an archive into the data directory of a new cluster. All I/O blocks."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from meteora.archive.choice import Target, place_of
from meteora.archive.location import Location
from meteora.archive.moment import moment_of
from meteora.archive.precision import warn_if_uncertain
from meteora.migrate.etcd_store import Warn
from meteora.offline.restore import Saved, restore_records


def restore_archive(
    location: Location, target: Target, root: Path, warn: Warn, **node: Any
) -> tuple[int, int, int, bool]:
    """Restore `target` into the data directory `root`.

    Return the restored revision, its timestamp, the new cluster's first revision, and whether authentication is
    enabled. `node` holds the options of `restore_records`. Raises that function's errors, or `ArchiveError`.
    """
    place = place_of(location, target, warn)
    reached: list[int] = []

    @contextmanager
    def load(folder: Path) -> Iterator[Saved]:
        with moment_of(place, lambda _: True, warn, folder) as moment:
            warn_if_uncertain(moment, target.unix_ms, warn)
            reached.extend((moment.revision, moment.unix_ms))
            yield Saved(moment.state(warn), place.timeline.cluster_id, moment.unix_ms / 1000)

    first_revision, is_auth_enabled = restore_records(load, root, **node)
    return reached[0], reached[1], first_revision, is_auth_enabled
