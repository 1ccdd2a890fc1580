"""Pytest fixtures for applications that use Meteora.

pytest loads this module in every run, so it must defer Meteora imports until a test uses a fixture.

PYTEST_DONT_REWRITE: an application may have imported this module before pytest does.
"""

import os
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

import pytest

if TYPE_CHECKING:
    from meteora.client import AsyncClient, Client
    from meteora.embedded.cluster import Cluster
    from meteora.embedded.scratch import ScratchNode

SHOWN_CHARACTERS: Final = 20_000
"""Number of trailing characters of each node's log to include in a failure report."""


@pytest.fixture(scope="session")
def _meteora_scratch_node() -> Iterator["ScratchNode"]:
    from meteora.embedded.scratch import ScratchNode  # noqa: PLC0415  see above

    scratch = ScratchNode()
    yield scratch
    scratch.close()


@pytest.fixture(scope="session")
def meteora_endpoint(_meteora_scratch_node: "ScratchNode") -> Iterator[str]:
    """Yield the address of the node shared by all tests in this process, and set `METEORA_ENDPOINTS` to it."""
    with pytest.MonkeyPatch.context() as monkeypatch:
        _set_endpoints(monkeypatch, _meteora_scratch_node.node.endpoint)
        yield _meteora_scratch_node.node.endpoint


@pytest.fixture(scope="session")
def meteora_session_client(meteora_endpoint: str) -> Iterator["Client"]:
    """Yield a session-scoped client for the shared node. This fixture does not delete any keys."""
    from meteora.client import Client  # noqa: PLC0415  see above
    from meteora.embedded.cluster import TIMEOUT_SECONDS  # noqa: PLC0415  see above

    with Client(meteora_endpoint, timeout_seconds=TIMEOUT_SECONDS) as client:
        yield client


@pytest.fixture
def meteora_client(
    _meteora_scratch_node: "ScratchNode", request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> Iterator["Client"]:
    """Empty the shared node, set `METEORA_ENDPOINTS` to it, and yield a client for it."""
    from meteora.client.recipes.mirror_monitor import refresh_mirrors  # noqa: PLC0415  see above
    from meteora.embedded.cluster import TIMEOUT_SECONDS  # noqa: PLC0415  see above

    _meteora_scratch_node.empty()
    node = _meteora_scratch_node.node
    refresh_mirrors(node.endpoint)
    _set_endpoints(monkeypatch, node.endpoint)
    earlier_bytes = node.log_file.stat().st_size
    with node.client(timeout_seconds=TIMEOUT_SECONDS) as client:
        yield client
    _report(request, "meteora node", node.log_file.read_bytes()[earlier_bytes:])


@pytest.fixture
def meteora_async_client(meteora_client: "Client", _meteora_scratch_node: "ScratchNode") -> Iterator["AsyncClient"]:  # noqa: ARG001  it empties the store
    """Yield an asyncio client for an empty store. The fixture itself needs no asyncio pytest plugin."""
    import asyncio  # noqa: PLC0415  see above

    from meteora.embedded.cluster import TIMEOUT_SECONDS  # noqa: PLC0415  see above

    client = _meteora_scratch_node.node.async_client(timeout_seconds=TIMEOUT_SECONDS)
    yield client
    # With `loop_factory`, the runner does not replace the current loop, which an asyncio plugin may own.
    with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
        runner.run(client.close())


@pytest.fixture
def meteora_cluster(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator["Cluster"]:
    """Yield a new three-node cluster and set `METEORA_ENDPOINTS`. The test can kill, pause and isolate nodes."""
    from meteora.embedded.cluster import Cluster  # noqa: PLC0415  see above

    with Cluster() as cluster:
        _set_endpoints(monkeypatch, ",".join(cluster.endpoints))
        yield cluster
        for member in cluster.members:
            _report(request, f"meteora node {member.id}", member.log_file.read_bytes())


def _set_endpoints(monkeypatch: pytest.MonkeyPatch, endpoints: str) -> None:
    """Point `Client.from_env()` and the CLI at the test's nodes, and clear settings meant for another cluster."""
    from meteora.client.environment import VARIABLES  # noqa: PLC0415  see above

    for name in VARIABLES & os.environ.keys():
        monkeypatch.delenv(name)
    monkeypatch.setenv("METEORA_ENDPOINTS", endpoints)


def _report(request: pytest.FixtureRequest, title: str, log: bytes) -> None:
    """Add a log to the report that pytest prints if the test has failed."""
    request.node.add_report_section("teardown", title, log.decode(errors="replace")[-SHOWN_CHARACTERS:])
