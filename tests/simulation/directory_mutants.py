"""Mistakes that show only when data directories are copied, rolled back or lost."""

from typing import Any

from meteora.node.cluster.promises import PromiseRecord
from meteora.server.membership import founding
from meteora.server.membership.finding import PeerSearch
from tests.simulation.patches import Mutant, instead


def _nothing(*_: Any) -> None:
    pass


async def _overlooks_itself(search: PeerSearch) -> list[str]:
    await _look(search)
    return []


def _takes_silence_for_consent(listed: list[str], own_address: str, *_: Any) -> str | None:
    return None if own_address == listed[0] else "another node is the first"


_look = PeerSearch.look

DIRECTORY_MUTANTS: dict[str, Mutant] = {
    "starts on a copy of a running member": instead(PeerSearch, "look", _overlooks_itself),
    "takes part with an old copy of its directory": instead(PromiseRecord, "ensure_kept", _nothing),
    "founds a cluster while others of its list are silent": instead(
        founding, "_bootstrap_blocker", _takes_silence_for_consent
    ),
}
"""Each by what it does wrong."""
