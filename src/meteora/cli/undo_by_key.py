"""Undo with one revision per key, for watchers that resume by revision only, as in Kubernetes."""

from collections.abc import Mapping
from typing import Final

from meteora.client import Client, Conflict, Delete, Put, UndoPlan, absent
from meteora.errors import InvalidRequest, PermissionDenied

_CHANGED: Final = "changed after the plan"

Values = Mapping[str, bytes | None]
"""The earlier value of each key that a plan changes; None if the key did not exist."""


def earlier_values(client: Client, plan: UndoPlan) -> Values:
    """Read all earlier values before the first write, so that a compaction can't stop the undo halfway."""
    keys = (step.key for step in plan.steps if step.action not in ("leased", "changed"))
    return {key: client.get(key, revision=plan.to_revision) for key in keys}


def undo_by_key(client: Client, plan: UndoPlan, values: Values) -> dict[str, str]:
    """Revert each key to its earlier value. Return the skipped keys, each with the reason."""
    missing = {step.key for step in plan.steps if step.action == "create"}
    kept = {}
    for key, value in values.items():
        if key in missing:
            condition = absent(key)
        elif (present := client.entry(key)) is not None and present.revision <= plan.planned_at:
            condition = present.unchanged
        else:
            kept[key] = _CHANGED
            continue
        try:
            client.transaction(Delete(key) if value is None else Put(key, value), when=[condition])
        except Conflict:
            kept[key] = _CHANGED
        except (InvalidRequest, PermissionDenied) as refusal:
            kept[key] = str(refusal)
    return kept
