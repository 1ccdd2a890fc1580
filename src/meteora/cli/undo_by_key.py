"""An undo with a revision for each key, for watchers that resume by revision alone, as those of Kubernetes do."""

from collections.abc import Mapping

from meteora.client import Client, Conflict, Delete, Put, UndoPlan, absent

Values = Mapping[str, bytes | None]
"""The earlier value of each key that a plan changes; None if the key did not exist."""


def earlier_values(client: Client, plan: UndoPlan) -> Values:
    """Read the values from the history, all before the first write: a compaction must not stop the undo halfway."""
    keys = (step.key for step in plan.steps if step.action not in ("leased", "changed"))
    return {key: client.get(key, revision=plan.to_revision) for key in keys}


def undo_by_key(client: Client, plan: UndoPlan, values: Values) -> list[str]:
    """Give each key its earlier value. Return the keys that stay, because they differ from what the plan has found."""
    missing = {step.key for step in plan.steps if step.action == "create"}
    kept = []
    for key, value in values.items():
        if key in missing:
            condition = absent(key)
        elif (present := client.entry(key)) is not None and present.revision <= plan.planned_at:
            condition = present.unchanged
        else:
            kept.append(key)
            continue
        try:
            client.transaction(Delete(key) if value is None else Put(key, value), when=[condition])
        except Conflict:
            kept.append(key)
    return kept
