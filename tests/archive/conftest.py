"""A node, an archiver with short pauses, and the commands, all in the process of the test."""

import os
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from meteora.archive import archiver, continuity, leases, recording
from meteora.migrate import feed
from tests.archive.site import Site
from tests.server.served import served_cluster


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    for module, names in (
        (archiver, ("RETRY_SECONDS", "USERS_SECONDS")),
        (leases, ("LIST_SECONDS",)),
        (recording, ("QUIET_SECONDS",)),
        (feed, ("WAIT_SECONDS",)),
    ):
        for name in names:
            monkeypatch.setattr(module, name, 0.05)
    monkeypatch.setattr(recording, "BLOCK_SECONDS", 0.0)
    # A busy machine may delay the time of a revision.
    monkeypatch.setattr(continuity, "JITTER_MS", 60_000)
    for name in [each for each in os.environ if each.startswith(("METEORA_", "AWS_"))]:
        monkeypatch.delenv(name)


@pytest.fixture
def site(tmp_path: Path, free_port: Callable[[], int], capfd: pytest.CaptureFixture[str]) -> Iterator[Site]:
    with (
        served_cluster(tmp_path / "first", free_port, 1) as cluster,
        Site(cluster.nodes[0], tmp_path, free_port, capfd) as site,
    ):
        yield site
