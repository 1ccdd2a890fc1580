"""The choice of one cluster, if a client's endpoints belong to several.

A client names its cluster in each request, and nodes of other clusters reject the request. The client chooses before
its first request, and again when a node of another cluster answers. This module does no I/O. Rules:

- A cluster is alive if one of its nodes knows a leader, or a majority of its voters answers. A busy node answers, but
  without its status: with auth, a node needs a leader to check a token that it does not know.
- A client stays with its cluster while that is alive. Otherwise it follows the only live one, such as a restored one.
- A lone founder may be a member that has lost its data. The client ignores it if another cluster lists it, if a
  node is busy, or if members of the client's cluster are silent.
- Silence in a survey shorter than `STATUS_SECONDS` proves nothing: the node may be slow. The client then stays with its
  cluster. A new client chooses only a cluster that has most of its endpoints.
"""

from collections.abc import Mapping, Sequence
from typing import Final

from meteora.addresses import reachable_endpoint
from meteora.client.core.outcome import AttemptOutcome, Failure
from meteora.client.core.routing import Routes
from meteora.errors import NotApplied, Unauthenticated
from meteora.pb.raft_pb2 import NodeStatusReply

STATUS_SECONDS: Final = 1.0
"""Seconds for a node to return its status, for which it needs no other node. One without an answer is unreachable."""

_BUSY: Final = frozenset({AttemptOutcome.NOT_APPLIED, AttemptOutcome.OVERLOADED})

Survey = Mapping[str, NodeStatusReply | Failure]
"""The results of status requests, by endpoint."""


def endpoints_to_compare(routes: Routes, endpoint: str, status: NodeStatusReply) -> list[str]:
    """Return the endpoints to ask before the client may use the cluster that has answered at `endpoint`."""
    covered = {endpoint}
    if status.leader_id and not routes.cluster_id:
        # The usual first request: all endpoints are members, and so a silent one costs no time.
        covered |= _endpoints_of_members(endpoint, status)
    return [each for each in routes.endpoints if each not in covered]


def _endpoints_of_members(endpoint: str, status: NodeStatusReply) -> set[str]:
    return {reachable_endpoint(each.address.kv_address, endpoint) or "" for each in status.members}


def choose_cluster(routes: Routes, survey: Survey, seconds: float = STATUS_SECONDS) -> int:
    """Return the id of the cluster to use; 0 if it is too early to choose the first one.

    The nodes had `seconds` to answer. Raises `NotApplied` if a new client finds several live clusters.
    """
    chosen = _choose(routes, survey)
    if seconds >= STATUS_SECONDS or not any(isinstance(each, Failure) and each.is_silence for each in survey.values()):
        return chosen
    return routes.cluster_id or (chosen if _has_most_endpoints(chosen, routes, survey) else 0)


def _has_most_endpoints(cluster_id: int, routes: Routes, survey: Survey) -> bool:
    """Return whether most endpoints have answered for this cluster, or are those of its members."""
    own: set[str] = set()
    for endpoint, each in survey.items():
        if not isinstance(each, Failure) and each.cluster_id == cluster_id:
            own |= {endpoint, *_endpoints_of_members(endpoint, each)}
    return 2 * len(own.intersection(routes.endpoints)) > len(routes.endpoints)


def _choose(routes: Routes, survey: Survey) -> int:
    if any(isinstance(each, Failure) and each.error is Unauthenticated for each in survey.values()):
        return routes.cluster_id  # The client logs in there with its next attempt, and chooses then.
    answers = {endpoint: each for endpoint, each in survey.items() if not isinstance(each, Failure)}
    busy = {endpoint for endpoint, each in survey.items() if isinstance(each, Failure) and each.outcome in _BUSY}
    members = set(routes.members.values())
    own = {endpoint for endpoint, each in answers.items() if each.cluster_id == routes.cluster_id}
    if busy and 2 * len(members & (busy | own)) > len(members):
        return routes.cluster_id
    misses_members = bool(busy) or (len(members) > 1 and not answers.keys() >= members)
    clusters: dict[int, list[NodeStatusReply]] = {}
    for each in answers.values():
        if not (each.is_lone_founder and (misses_members or any(_claims(other, each) for other in answers.values()))):
            clusters.setdefault(each.cluster_id, []).append(each)
    alive = [cluster_id for cluster_id, statuses in clusters.items() if _is_alive(statuses)]
    if routes.cluster_id:
        return alive[0] if len(alive) == 1 else routes.cluster_id
    if len(alive) > 1:
        found = "; ".join(f"{endpoint}: {each.cluster_id:016x}" for endpoint, each in answers.items())
        raise NotApplied(
            f"the endpoints belong to different clusters ({found}). Nothing was done; use the endpoints of one cluster"
        )
    candidates = alive or list(clusters)
    return candidates[0] if len(candidates) == 1 else 0


def _claims(other: NodeStatusReply, founder: NodeStatusReply) -> bool:
    """Return whether a cluster of several members has one at the founder's address."""
    addresses = {each.address.kv_address for each in other.members}
    return len(addresses) > 1 and any(each.address.kv_address in addresses for each in founder.members)


def _is_alive(statuses: Sequence[NodeStatusReply]) -> bool:
    voters = {member.id for each in statuses for member in each.members if not member.learner}
    answering = voters & {each.node_id for each in statuses}
    return any(each.leader_id for each in statuses) or 2 * len(answering) > len(voters)
