"""Mistakes that show only when data directories are copied, rolled back or lost."""

from typing import Any

from meteora.node.cluster.promises import PromiseRecord
from meteora.server.membership.finding import PeerSearch
from tests.simulation.patches import Mutant, instead


def _nothing(*_: Any) -> None:
    pass


async def _overlooks_itself(search: PeerSearch) -> list[str]:
    await _look(search)
    return []


_look = PeerSearch.look

DIRECTORY_MUTANTS: dict[str, Mutant] = {
    "starts on a copy of a running member": instead(PeerSearch, "look", _overlooks_itself),
    "takes part with an old copy of its directory": instead(PromiseRecord, "ensure_kept", _nothing),
}
"""Each by what it does wrong."""
