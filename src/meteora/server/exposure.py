"""Startup warnings about ports that allow unauthenticated access from the network."""

import ipaddress
import math
from collections.abc import Iterable

from meteora.addresses import Address, Url
from meteora.config import NodeConfig
from meteora.errors import NotApplied
from meteora.node import Node
from meteora.observability.logs import get_logger

_log = get_logger("server")


async def warn_of_open_ports(config: NodeConfig, node: Node) -> None:
    """Warn about Raft and client ports that other hosts can use without a certificate or a login."""
    if at := _open(config.peer_listeners, has_ca=config.peer_trusted_ca_file is not None):
        _log.warning(
            "anyone who can reach the Raft port can act as a member: set --peer-trusted-ca-file, firewall the port, "
            "or listen on 127.0.0.1",
            at=at,
        )
    try:
        # A new member learns from the log whether auth is enabled.
        await node.opening.wait(math.inf)
    except NotApplied:
        return
    with_keys = (*config.client_listeners, *(() if config.no_http_api else config.http_listeners))
    if not node.users.is_enabled and (at := _open(with_keys, has_ca=config.trusted_ca_file is not None)):
        _log.warning(
            "anyone who can reach this node can read and change all keys: enable authentication, set "
            "--trusted-ca-file, or listen on 127.0.0.1",
            at=at,
        )


def _open(urls: Iterable[Url], *, has_ca: bool) -> str:
    """Return the comma-separated addresses that other hosts can use without a certificate."""
    return ",".join(str(url.address) for url in urls if not (url.is_tls and has_ca) and not _is_local(url.address))


def _is_local(address: Address) -> bool:
    try:
        return address.is_unix or ipaddress.ip_address(address.host).is_loopback
    except ValueError:
        return address.host.lower() == "localhost"
