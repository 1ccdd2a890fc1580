"""Mistakes that show only in a full store, after a lost disk or a restore, with auth, or when the power fails."""

from pathlib import Path
from typing import Any
from unittest.mock import patch

from meteora import durable_files
from meteora.client.recipes import watch
from meteora.node.cluster.opening import Opening
from meteora.node.disk.disk_space import SpaceMonitor
from meteora.node.disk.reclaiming import Reclaiming
from meteora.node.inbox import PeerInbox
from meteora.node.lease.leases import Leases
from meteora.node.loop import MainLoop
from meteora.server.access.logins import Logins
from meteora.server.requests import request
from meteora.server.requests.token_renewals import TokenRenewals
from meteora.state.keyspace import store
from meteora.state.renewal import MIN_DISTANCE, Bump
from meteora.storage import data_directory
from meteora.storage.data_directory import DataDirectory
from meteora.storage.segment_files import SegmentFolder
from tests.simulation.patches import Mutant, instead


def _nothing(*_: Any) -> None:
    pass


def _reuses_without_fsync(folder: SegmentFolder, old: int, new: int) -> None:
    folder._rename(folder._file(old), folder._file(new))


def _replaces_without_fsync(path: Path, content: bytes) -> None:
    with patch.object(durable_files, "sync_directory", _nothing):
        durable_files.replace_file(path, content)


def _opens_at_once(opening: Opening) -> None:
    opening.is_open = True


BAD_DAY_MUTANTS: dict[str, Mutant] = {
    "keeps the values that the compacted revision replaced": instead(store, "LEVEL_OF_FULL_COMPACTION", 99),
    "sweeps only while clients write": instead(MainLoop, "_is_idle_leader", lambda loop: False),
    "keeps its history in a full store": instead(SpaceMonitor, "is_voter_short", False),
    "never merges the tables of a full store": instead(Reclaiming, "check", _nothing),
    "serves a second cluster after losing its disk": instead(PeerInbox, "called_by_other_cluster", _nothing),
    "forgets in a restart that another cluster has called": instead(DataDirectory, "mark_claimed", _nothing),
    "serves the clients of another cluster": instead(request, "CLUSTER_KEY", b"ignored"),
    "raises the revision by the same step in each restore": instead(Bump, "above", lambda _, old: old + MIN_DISTANCE),
    "continues the old revisions in a new cluster": instead(Bump, "above", lambda _, old: old + 1),
    "does not fsync the rename of a segment": instead(SegmentFolder, "reuse", _reuses_without_fsync),
    "does not fsync the rename of its identity": instead(data_directory, "replace_file", _replaces_without_fsync),
    "serves clients before it has caught up": instead(Opening, "start", _opens_at_once),
    "renews a token on one node only": instead(TokenRenewals, "_write", _nothing),
    "counts a stale password as many guesses": instead(Logins, "fingerprint", lambda *_: b""),
    "never ends a lease": instead(Leases, "check", _nothing),
    "asks an idle cluster for progress all the time": instead(watch, "PROGRESS_SECONDS", 0.5),
}
"""Each by what it does wrong."""
