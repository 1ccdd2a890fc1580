"""The startup banner on a terminal: the node's address, its status page, and a command to try."""

import asyncio
import shlex
import shutil
import sys
from collections.abc import Callable, Mapping, Sequence
from typing import Final

from meteora.addresses import Address, Url
from meteora.config import DEFAULT_KV_PORT, NodeConfig
from meteora.errors import printable
from meteora.features import OWN_RELEASE
from meteora.node import Node

CHECK_SECONDS: Final = 0.1
LEVEL_CHECKS: Final = 20
"""Maximum number of polls for the cluster to reach this release's feature level. An older member can prevent that."""

_DEFAULT: Final = Url(Address("127.0.0.1", DEFAULT_KV_PORT))
"""The default endpoint of the CLI."""

_LOOPBACK: Final = {"0.0.0.0": "127.0.0.1", "::": "::1"}


async def greet(config: NodeConfig, node: Node, noted_level: Callable[[], int], ports: Mapping[Address, int]) -> None:
    """Write the banner to stderr once the node is serving and has logged its startup.

    `noted_level` returns the feature level of the data directory. For `ports`, see `RpcServer.ports`.
    """
    if not await node.opening.catch_up():
        return
    for _ in range(LEVEL_CHECKS):
        is_noted = noted_level() >= OWN_RELEASE.level
        # The level is logged after it is persisted, so wait for that log line.
        await asyncio.sleep(CHECK_SECONDS)
        if is_noted:
            break
    sys.stderr.write(greeting(config, node.node_id, ports, has_auth=node.users.is_enabled))
    sys.stderr.flush()


def greeting(config: NodeConfig, node_id: int, ports: Mapping[Address, int], *, has_auth: bool) -> str:
    """Return the banner, with addresses that work on this host."""
    clients = _local(config.client_listeners, ports)
    page = None if config.no_http_api else _local(config.http_listeners or config.client_listeners, ports)
    rows = {
        "Address": str(config.client_listeners[0]) if clients is None else _endpoint(clients),
        "Page": page and f"{page}/",
        "Next": clients and f"{_command(config, clients, has_auth=has_auth)}    (in another terminal)",
    }
    lines = "".join(f"  {title:9}{printable(text)}\n" for title, text in rows.items() if text)
    return f"\nMeteora {OWN_RELEASE.version} is ready, as node {node_id}. Ctrl-C stops it.\n{lines}\n"


def _local(listeners: Sequence[Url], ports: Mapping[Address, int]) -> Url | None:
    """Return the URL of the first TCP listener for a client on this host, or None if there is none."""
    for address, is_tls in listeners:
        if not address.is_unix:
            return Url(Address(_LOOPBACK.get(address.host, address.host), ports[address]), is_tls)
    return None


def _endpoint(url: Url) -> str:
    return str(url if url.is_tls else url.address)


def _command(config: NodeConfig, url: Url, *, has_auth: bool) -> str:
    # `make start` runs the program from a virtual environment without activating it.
    is_off_path = sys.argv[0].endswith("/meteora") and not shutil.which("meteora")
    words = [sys.argv[0] if is_off_path else "meteora", "put", "greeting", "hello"]
    if url != _DEFAULT:
        words += ["-a", _endpoint(url)]
    if url.is_tls:
        words += ["--cacert", "FILE", *(("--cert", "FILE", "--key", "FILE") if config.trusted_ca_file else ())]
    return shlex.join([*words, "--user", "NAME"] if has_auth else words)
