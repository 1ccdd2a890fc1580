"""Fixtures for the tests of programs that use Meteora.

Rule: pytest loads this module in every run, so it imports nothing of Meteora until a test uses a fixture.

PYTEST_DONT_REWRITE: a program may have imported it before pytest does.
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
"""Characters of each node's log in the report of a failed test."""


@pytest.fixture(scope="session")
def _meteora_scratch_node() -> Iterator["ScratchNode"]:
    from meteora.embedded.scratch import ScratchNode  # noqa: PLC0415  see above

    scratch = ScratchNode()
    yield scratch
    scratch.close()


@pytest.fixture(scope="session")
def meteora_endpoint(_meteora_scratch_node: "ScratchNode") -> Iterator[str]:
    """Yield the address of the node that serves all tests of a process. `METEORA_ENDPOINTS` names it from now on."""
    with pytest.MonkeyPatch.context() as monkeypatch:
        _set_endpoints(monkeypatch, _meteora_scratch_node.node.endpoint)
        yield _meteora_scratch_node.node.endpoint


@pytest.fixture(scope="session")
def meteora_session_client(meteora_endpoint: str) -> Iterator["Client"]:
    """Yield one client of that node for all tests. This fixture removes no key."""
    from meteora.client import Client  # noqa: PLC0415  see above
    from meteora.embedded.cluster import TIMEOUT_SECONDS  # noqa: PLC0415  see above

    with Client(meteora_endpoint, timeout_seconds=TIMEOUT_SECONDS) as client:
        yield client


@pytest.fixture
def meteora_client(
    _meteora_scratch_node: "ScratchNode", request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> Iterator["Client"]:
    """Yield a client of an empty store, which `METEORA_ENDPOINTS` names. One node serves all tests of a process."""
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
    """Yield an asyncio client of an empty store. It works on any event loop, and so with any plugin for asyncio."""
    import asyncio  # noqa: PLC0415  see above

    from meteora.embedded.cluster import TIMEOUT_SECONDS  # noqa: PLC0415  see above

    client = _meteora_scratch_node.node.async_client(timeout_seconds=TIMEOUT_SECONDS)
    yield client
    # With a factory, the runner leaves the current loop of such a plugin alone.
    with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
        runner.run(client.close())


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
