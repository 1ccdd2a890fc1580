"""The order in which a client tries the endpoints of its cluster.

The current time is passed in. Rules:

- The leader comes first, because it does not have to forward requests. It is followed by the endpoint that last sent a
  member list, the configured endpoints, and the other members. For reads, the preferred endpoints precede all of these.
- Endpoints recently passed to `distrust` come last, but are never omitted: they may be the only ones left.
- Configured endpoints are never dropped. The member list comes from the latest reply that had a usable one.

Threads can share `Routes` without a lock: a reply replaces the whole view, and any thread's view is valid.
"""

from collections.abc import Mapping
from math import inf
from typing import Final, NamedTuple

from meteora.addresses import reachable_endpoint

FAILURE_PENALTY_SECONDS: Final = 10.0
"""Seconds for which a failed endpoint is tried last. Long enough that an unreachable member rarely costs an attempt,
and short enough that the client finds a restarted leader.
"""

STALE_SECONDS: Final = 10.0
"""Seconds after which a Meteora cluster's member list is due for a refresh. Some replies don't include the list."""


class _View(NamedTuple):
    """The members and the leader in a reply, and their endpoints as this client reaches them."""

    answered_by: str | None
    advertised: Mapping[int, str]
    leader_id: int
    members: Mapping[int, str]
    leader: str | None


class Routes:
    """One client's view of a cluster's endpoints."""

    def __init__(self, seeds: tuple[str, ...], preferred: tuple[str, ...] = ()) -> None:
        self.seeds = tuple(dict.fromkeys(seeds + preferred))
        """The configured endpoints, including the preferred ones."""
        self.preferred = preferred
        """The endpoints that get reads first, such as a read replica."""
        self._view = _View(None, {}, 0, {}, None)
        self.endpoints: list[str] = list(self.seeds)
        """All configured and member endpoints in priority order, ignoring failures. Callers must not modify it."""
        self.cluster_id = 0
        """The id of the selected cluster (see `cluster_choice`); 0 before selection."""
        self.etcd_id = 0
        """The cluster id if the cluster runs etcd, otherwise 0."""
        self.level = 0
        """The highest feature level that a probe of the cluster has returned."""
        self.min_lease_seconds = 0
        """The minimum lease TTL that a node last reported; 0 if that node can't grant a lease as part of a write."""
        self.refreshed_at = -inf
        """The time of the last successful probe of a Meteora node, or of the last attempt to refresh the members."""
        self._term = 0
        self._failed_at_seconds: dict[str, float] = {}
        self._answering: set[str] = set()

    @property
    def members(self) -> Mapping[int, str]:
        """Member endpoints by node id, from the latest reply that listed any usable address."""
        return self._view.members

    def is_stale(self, now_seconds: float) -> bool:
        """Return whether the member list is due for a refresh."""
        return now_seconds - self.refreshed_at >= STALE_SECONDS

    def use(self, cluster_id: int) -> None:
        """Select a cluster. If it is a different one, reset the server type, level and term. Ignore id 0."""
        if cluster_id not in (0, self.cluster_id):
            self._answering.clear()
            self.etcd_id = self.level = self.min_lease_seconds = self._term = 0
            self.cluster_id = cluster_id

    def note_server(self, etcd_id: int, level: int) -> None:
        """Record the server type and the feature level from a member's status."""
        self.level = max(self.level, level) if etcd_id == self.etcd_id else level
        self.etcd_id = etcd_id

    def needs_probe(self, endpoint: str) -> bool:
        """Return whether the client must verify which cluster `endpoint` belongs to."""
        return not self.cluster_id or endpoint in self._failed_at_seconds

    def is_answering(self, endpoint: str) -> bool:
        """Return whether `endpoint` is known to be responsive."""
        return endpoint in self._answering

    @property
    def answering_leader(self) -> str | None:
        """The leader's endpoint if it is known to be responsive, otherwise None."""
        leader = self._view.leader
        return leader if leader in self._answering else None

    def answering_reader(self, now_seconds: float) -> str | None:
        """Return the first endpoint for reads (by default the leader) if known to be responsive, or None."""
        if not self.preferred:
            return self.answering_leader
        first = self.order(now_seconds, is_read=True)[0]
        return first if first in self._answering else None

    def order(self, now_seconds: float, *, is_read: bool = False) -> list[str]:
        """Return all endpoints in the order in which to try them. Callers must not modify the list."""
        endpoints = self.endpoints
        if is_read and self.preferred:
            endpoints = list(dict.fromkeys((*self.preferred, *endpoints)))
        if not self._failed_at_seconds:
            return endpoints
        return sorted(endpoints, key=lambda endpoint: self._is_distrusted(endpoint, now_seconds))

    def _is_distrusted(self, endpoint: str, now_seconds: float) -> bool:
        failed_at_seconds = self._failed_at_seconds.get(endpoint)
        return failed_at_seconds is not None and now_seconds - failed_at_seconds < FAILURE_PENALTY_SECONDS

    def learn(self, answered_by: str, advertised: Mapping[int, str], leader_id: int) -> None:
        """Update the members' KV addresses by id, and the leader (0 if unknown), from a reply."""
        self._failed_at_seconds.pop(answered_by, None)
        self._answering.add(answered_by)
        # Replies rarely differ, and this runs for each of them.
        if self._view[:3] != (answered_by, advertised, leader_id):
            members = _reachable(advertised, answered_by) or self._view.members
            leader = members.get(leader_id)
            self._view = _View(answered_by, advertised, leader_id, members, leader)
            known = (leader, answered_by, *self.seeds, *members.values())
            self.endpoints = list(dict.fromkeys(endpoint for endpoint in known if endpoint is not None))

    def note_term(self, term: int) -> None:
        """Record the term of a response that has no leader id. A new term makes the client rediscover the leader."""
        if term > self._term:
            if self._term:
                self._answering.clear()
            self._term = term

    def doubt(self, endpoint: str) -> None:
        """Mark `endpoint` as needing a status probe, without lowering its priority."""
        self.distrust(endpoint, -inf)

    def distrust(self, endpoint: str, now_seconds: float) -> None:
        """Move a failed endpoint to the end of the order for `FAILURE_PENALTY_SECONDS`."""
        self._failed_at_seconds[endpoint] = now_seconds
        self._answering.discard(endpoint)


def _reachable(advertised: Mapping[int, str], answered_by: str) -> Mapping[int, str]:
    endpoints = {node_id: reachable_endpoint(text, answered_by) for node_id, text in advertised.items()}
    return {node_id: endpoint for node_id, endpoint in endpoints.items() if endpoint is not None}
