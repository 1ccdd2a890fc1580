"""Cluster selection, for a client whose endpoints may belong to several clusters.

The client sends its cluster id with most requests, so that nodes of other clusters can reject them. The client selects
a cluster before the first such request, and again when a node of another cluster responds. This module does no I/O.
Rules:

- A cluster is alive if one of its nodes knows a leader, or a quorum of its voters responds. A node counts as busy if it
  responds with a retryable error instead of its status: with auth, a node needs a leader to check an unknown token.
- The client keeps its cluster while it is alive. Otherwise it can switch if exactly one other cluster is alive, such as
  a restored cluster.
- A node that bootstrapped a cluster alone may be a member that lost its data. The client ignores it if another cluster
  lists it, if a node is busy, or if members of the client's multi-node cluster don't respond.
- A timeout shorter than `STATUS_SECONDS` proves nothing, because the node may be slow. The client then keeps its
  cluster, and a new client selects a cluster only if most endpoints belong to it.
"""

from collections.abc import Mapping, Sequence
from typing import Final

from meteora.addresses import reachable_endpoint
from meteora.client.core.outcome import AttemptOutcome, Failure
from meteora.client.core.routing import Routes
from meteora.errors import NotApplied, Unauthenticated
from meteora.pb.raft_pb2 import NodeStatusReply

STATUS_SECONDS: Final = 1.0
"""Seconds without a status response after which cluster selection treats a node as unreachable."""

_BUSY: Final = frozenset({AttemptOutcome.NOT_APPLIED, AttemptOutcome.OVERLOADED})

Survey = Mapping[str, NodeStatusReply | Failure]
"""The results of status requests, by endpoint."""


def endpoints_to_compare(routes: Routes, endpoint: str, status: NodeStatusReply) -> list[str]:
    """Return the endpoints to probe before the client may use the cluster that responded at `endpoint`."""
    covered = {endpoint}
    if status.leader_id and not routes.cluster_id:
        # Skip members. Usually all endpoints are members, so an unresponsive one does not delay the first request.
        covered |= _endpoints_of_members(endpoint, status)
    return [each for each in routes.endpoints if each not in covered]


def _endpoints_of_members(endpoint: str, status: NodeStatusReply) -> set[str]:
    return {reachable_endpoint(each.address.kv_address, endpoint) or "" for each in status.members}


def choose_cluster(routes: Routes, survey: Survey, seconds: float = STATUS_SECONDS) -> int:
    """Return the id of the cluster to use, or 0 if a new client can't select one yet.

    `seconds` is the timeout that the status requests had. Raise `NotApplied` if a new client finds several live
    clusters.
    """
    chosen = _choose(routes, survey)
    if seconds >= STATUS_SECONDS or not any(
        isinstance(each, Failure) and each.is_unresponsive for each in survey.values()
    ):
        return chosen
    return routes.cluster_id or (chosen if _has_most_endpoints(chosen, routes, survey) else 0)


def _has_most_endpoints(cluster_id: int, routes: Routes, survey: Survey) -> bool:
    """Return whether most endpoints responded with this cluster id or are listed as its members."""
    own: set[str] = set()
    for endpoint, each in survey.items():
        if not isinstance(each, Failure) and each.cluster_id == cluster_id:
            own |= {endpoint, *_endpoints_of_members(endpoint, each)}
    return 2 * len(own.intersection(routes.endpoints)) > len(routes.endpoints)


def _choose(routes: Routes, survey: Survey) -> int:
    if any(isinstance(each, Failure) and each.error is Unauthenticated for each in survey.values()):
        return routes.cluster_id  # The next attempt at that endpoint logs in and repeats the selection.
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
    """Return whether `other` is in a multi-node cluster that has a member at the address of `founder`."""
    addresses = {each.address.kv_address for each in other.members}
    return len(addresses) > 1 and any(each.address.kv_address in addresses for each in founder.members)


def _is_alive(statuses: Sequence[NodeStatusReply]) -> bool:
    voters = {member.id for each in statuses for member in each.members if not member.learner}
    answering = voters & {each.node_id for each in statuses}
    return any(each.leader_id for each in statuses) or 2 * len(answering) > len(voters)
