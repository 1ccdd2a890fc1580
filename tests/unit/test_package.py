"""The content and the cost of `import meteora`."""

import subprocess
import sys
from importlib.metadata import metadata

import pytest

import meteora.client
from meteora import AsyncClient, Client


def test_package_offers_the_clients() -> None:
    assert (Client.__module__, AsyncClient.__module__) == (
        "meteora.client._generated.client",
        "meteora.client.async_client",
    )
    assert {"AsyncClient", "Client"} <= set(dir(meteora))


def test_package_says_what_it_is() -> None:
    """As `pip show` prints it."""
    said = metadata("meteora-kv")
    assert (said["Version"], said["License-Expression"]) == (meteora.__version__, "MIT")
    assert said["Summary"]
    assert said["Author"]


def test_package_has_no_other_names() -> None:
    with pytest.raises(AttributeError, match="module 'meteora' has no attribute 'Clint'"):
        meteora.Clint  # noqa: B018


@pytest.mark.parametrize("module", ["meteora", "meteora.server.assembly"])
def test_clients_are_loaded_only_when_asked_for(module: str) -> None:
    program = f"import sys, {module}; sys.exit('meteora.client' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", program], check=False).returncode == 0


def test_client_loads_no_grpc() -> None:
    program = "import sys, meteora.client; sys.exit('grpc' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", program], check=False).returncode == 0
