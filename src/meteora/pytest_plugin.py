"""Fixtures for the tests of programs that use Meteora.

Rule: pytest loads this module in every run, so it imports nothing of Meteora until a test uses a fixture.
"""

import os
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

import pytest

if TYPE_CHECKING:
    from meteora.client import Client
    from meteora.embedded.cluster import Cluster
    from meteora.embedded.scratch import ScratchNode

SHOWN_CHARACTERS: Final = 20_000
"""Characters of each node's log in the report of a failed test."""


@pytest.fixture(scope="session")
def _meteora_scratch_node() -> Iterator["ScratchNode"]:
    from meteora.embedded.scratch import ScratchNode  # noqa: PLC0415  see above

    scratch = ScratchNode()
    yield scratch
    scratch.close()


@pytest.fixture
def meteora_client(
    _meteora_scratch_node: "ScratchNode", request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> Iterator["Client"]:
    """Yield a client of an empty store, which `METEORA_ENDPOINTS` names. One node serves all tests of a process."""
    from meteora.embedded.cluster import TIMEOUT_SECONDS  # noqa: PLC0415  see above

    node = _meteora_scratch_node.emptied()
    _set_endpoints(monkeypatch, node.endpoint)
    earlier_bytes = node.log_file.stat().st_size
    with node.client(timeout_seconds=TIMEOUT_SECONDS) as client:
        yield client
    _report(request, "meteora node", node.log_file.read_bytes()[earlier_bytes:])


@pytest.fixture
def meteora_cluster(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator["Cluster"]:
    """Yield three new nodes, which `METEORA_ENDPOINTS` names. The test can kill, pause and isolate each."""
    from meteora.embedded.cluster import Cluster  # noqa: PLC0415  see above

    with Cluster() as cluster:
        _set_endpoints(monkeypatch, ",".join(cluster.endpoints))
        yield cluster
        for member in cluster.members:
            _report(request, f"meteora node {member.id}", member.log_file.read_bytes())


def _set_endpoints(monkeypatch: pytest.MonkeyPatch, endpoints: str) -> None:
    """Direct `Client.from_env()` and the commands to the test's nodes, without the login of another cluster."""
    from meteora.client.environment import VARIABLES  # noqa: PLC0415  see above

    for name in VARIABLES & os.environ.keys():
        monkeypatch.delenv(name)
    monkeypatch.setenv("METEORA_ENDPOINTS", endpoints)


def _report(request: pytest.FixtureRequest, title: str, log: bytes) -> None:
    """Add a log to the report that pytest prints if the test has failed."""
    request.node.add_report_section("teardown", title, log.decode(errors="replace")[-SHOWN_CHARACTERS:])
