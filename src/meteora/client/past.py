"""Changes in the history, and plans to take them back."""

from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Literal, cast

from meteora.client.core.arguments import as_bytes, key_text
from meteora.client.entries import Change, Entry
from meteora.pb import history_pb2

UndoAction = Literal["create", "revert", "delete", "leased", "changed"]


@dataclass(frozen=True, slots=True)
class PastChange(Change):
    """A change of a key in the history."""

    time: datetime | None
    """The approximate time of the change, never before it; None if the cluster has not recorded it."""


@dataclass(frozen=True, slots=True)
class UndoStep:
    """The effect of an undo on one key."""

    key: str
    action: UndoAction
    """`create`, `revert` and `delete` return the key to its earlier state. The undo skips a key that is `leased`, now
    or then, and one that a later revision has `changed` again."""
    value_bytes: int
    """The length of the value that the key gets."""


@dataclass(frozen=True, slots=True)
class UndoPlan:
    """The changes that an undo would make."""

    steps: tuple[UndoStep, ...]
    """In the order of their keys. Keys that have their earlier value are not among them."""
    prefix: str | None
    """None: the plan takes back the one revision after `to_revision`."""
    to_revision: int
    """The revision whose state the keys return to."""
    planned_at: int
    """The latest revision when the plan was made."""


def time_of(unix_ms: int) -> datetime | None:
    """Return a time as users get it; None for 0."""
    return datetime.fromtimestamp(unix_ms / 1000, UTC) if unix_ms else None


def past_change(change: history_pb2.Change) -> PastChange:
    """Return a change as users get it."""
    key = key_text(change.key)
    entry = None if change.deleted else Entry(key, change.value, change.revision, change.create_revision, change.lease)
    return PastChange(key, entry, change.revision, time_of(change.unix_ms))


def undo_step(step: history_pb2.Step) -> UndoStep:
    """Return a step as users get it."""
    action = cast("UndoAction", history_pb2.Action.Name(step.action).lower())
    return UndoStep(key_text(step.key), action, step.value_bytes)


def undo_request(prefix: str | None, to_revision: int, planned_at: int = 0) -> history_pb2.UndoReq:
    """Return the request for a plan with these fields."""
    if prefix is None:
        return history_pb2.UndoReq(revision=to_revision + 1, planned_at=planned_at)
    return history_pb2.UndoReq(prefix=as_bytes(prefix), to_revision=to_revision, planned_at=planned_at)
