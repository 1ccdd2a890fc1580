"""The cluster's members as etcd clients see them.

Clients may replace their endpoints with the addresses in this list. So a wildcard host is replaced with the host at
which the client reached this node or, if that is unknown, with this node's hostname.
"""

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from meteora.addresses import parse_url
from meteora.errors import ConfigurationError
from meteora.node.cluster.members import Member, Members
from meteora.pb.etcd import rpc_pb2
from meteora.server.requests.etcd_errors import EtcdError, Reason
from meteora.server.requests.request import Request


class Schemes(NamedTuple):
    """The URL schemes of this node's first client URL and its peer URL. They are the default for other members."""

    clients: str = "http://"
    peers: str = "http://"


def listed(
    members: Members, by_id: Mapping[int, Member], schemes: Schemes, request: Request
) -> Iterable[rpc_pb2.Member]:
    """Yield etcd's `Member` for each entry of `by_id`. `members` determines which are voters."""
    for node_id, member in sorted(by_id.items()):
        is_started = member.instance_id != 0
        urls = member.client_urls or [schemes.clients + member.kv_address]
        yield rpc_pb2.Member(
            ID=node_id,
            name=member.name or (f"node-{node_id}" if is_started else ""),
            peerURLs=[schemes.peers + request.reachable(member.raft_address)],
            clientURLs=[_reachable(url, request) for url in urls] if is_started else [],
            # An unstarted member is listed with its requested role. A started one is a learner until it votes, because
            # tools wait for that before they stop another member. In an in-place migration, etcd's voters count as
            # voters before they have the data.
            isLearner=node_id not in members.configuration.voters and (is_started or not member.promote),
        )


def _reachable(url: str, request: Request) -> str:
    scheme, _, address = url.partition("://")
    return url if scheme.startswith("unix") else f"{scheme}://{request.reachable(address)}"


def address_in(urls: Iterable[str]) -> str:
    """Return the address in the only URL of a member, as host:port. Raises `EtcdError`."""
    try:
        (url,) = urls
        return str(parse_url(url).address)
    except (ValueError, ConfigurationError):
        raise EtcdError(Reason.INVALID_MEMBER_URLS) from None
