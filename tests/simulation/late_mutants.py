"""Mistakes that show only at a member that is late, or when a leader falls silent."""

from typing import Any

from meteora.client.recipes.lock import _Acquisition
from meteora.node import node
from meteora.node.lease.leases import Leases
from meteora.node.requests.rights import Rights
from meteora.node.upkeep import Upkeep
from meteora.raft import RawNode
from meteora.server import leases
from meteora.server.requests.request import Request
from meteora.server.services.etcd import operations
from meteora.server.services.etcd.claims import Claims
from tests.simulation.patches import Mutant, instead


async def _looks_at_its_own_state(claims: Claims, query: Any, request: Request) -> Any:
    return await claims._node.read_keyspace(query, request.next_deadline(), serializable=True)


async def _confirms_nothing(*_: Any) -> bool:
    return False


async def _allows_all(*_: Any) -> bool:
    return True


def _reads_any_state(applicant: _Acquisition, max_created: int = 0) -> Any:
    read = _read_last(applicant, max_created)
    read.request_range.serializable = True
    return read


_read_last = _Acquisition._read_last


async def _waits_for_its_timeout(_node: Any, call: Any) -> Any:
    return await call


def _lacks_linearizable_range(queries: list[Any]) -> bool:
    return all(each.is_serializable for each in queries)


def _hears_leader(upkeep: Upkeep) -> bool:
    return bool(upkeep.raw.leader_id)


def _nothing(*_: Any) -> None:
    pass


LATE_MUTANTS: dict[str, Mutant] = {
    "grants a lock from its own state": instead(Claims, "_read_position", _looks_at_its_own_state),
    "takes a lock after a serializable read": instead(_Acquisition, "_read_last", _reads_any_state),
    "answers bare compares from its own state": instead(operations, "_are_serializable", _lacks_linearizable_range),
    "serves watches while its leader does not hear it": instead(Upkeep, "_gets_changes", _hears_leader),
    "serves watches while its disk hangs": instead(Upkeep, "_gets_changes", _hears_leader),
    "judges a write by its own copy of the users": instead(Rights, "confirm", _confirms_nothing),
    "renews a lease by its own copy of the users": instead(Rights, "have_revision", _allows_all),
    "forwards the writes that it has judged as a deposed leader": instead(Rights, "check_leadership", _nothing),
    "rolls back a permission change in a crash": instead(node, "changes_permissions", lambda entry: False),
    "counts the time of a silent leader": instead(Leases, "_rewind_to_last_contact", _nothing),
    "keeps a renewal at a silent leader": instead(leases, "cancel_on_leader_change", _waits_for_its_timeout),
    "counts no time of a term whose leader falls silent": instead(RawNode, "is_in_touch", False),
}
"""Each by what it does wrong."""
