"""Historical changes and undo plans."""

from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Literal, cast

from meteora.client.core.arguments import as_bytes, key_text
from meteora.client.entries import Change, Entry
from meteora.pb import history_pb2

UndoAction = Literal["create", "revert", "delete", "leased", "changed"]


@dataclass(frozen=True, slots=True)
class PastChange(Change):
    """A historical change to a key."""

    time: datetime | None
    """The approximate time of the change; None if it is unknown."""


@dataclass(frozen=True, slots=True)
class UndoStep:
    """The effect of an undo on one key."""

    key: str
    action: UndoAction
    """The planned action. `create`, `revert` and `delete` restore the key's earlier state. The other two skip the key.
    `leased` means that it has a lease, or had one at the target revision. `changed` means that the plan reverts a
    single revision, and a later revision modified the key.
    """
    value_bytes: int
    """Size of the restored value in bytes; 0 if the step restores no value."""


@dataclass(frozen=True, slots=True)
class UndoPlan:
    """The changes that an undo would make."""

    steps: tuple[UndoStep, ...]
    """The steps in key order. Keys that already have their target value and lease are omitted."""
    prefix: str | None
    """The prefix to restore; None if the plan reverts only the revision after `to_revision`."""
    to_revision: int
    """The revision to restore the keys to."""
    planned_at: int
    """The latest revision when the plan was made."""


def time_of(unix_ms: int) -> datetime | None:
    """Convert Unix milliseconds to a UTC datetime; return None for 0."""
    return datetime.fromtimestamp(unix_ms / 1000, UTC) if unix_ms else None


def past_change(change: history_pb2.Change) -> PastChange:
    """Convert a protobuf `Change` to a `PastChange`."""
    key = key_text(change.key)
    entry = None if change.deleted else Entry(key, change.value, change.revision, change.create_revision, change.lease)
    return PastChange(key, entry, change.revision, time_of(change.unix_ms))


def undo_step(step: history_pb2.Step) -> UndoStep:
    """Convert a protobuf `Step` to an `UndoStep`."""
    action = cast("UndoAction", history_pb2.Action.Name(step.action).lower())
    return UndoStep(key_text(step.key), action, step.value_bytes)


def undo_request(prefix: str | None, to_revision: int, planned_at: int = 0) -> history_pb2.UndoReq:
    """Build an undo request from the fields of an `UndoPlan`."""
    if prefix is None:
        return history_pb2.UndoReq(revision=to_revision + 1, planned_at=planned_at)
    return history_pb2.UndoReq(prefix=as_bytes(prefix), to_revision=to_revision, planned_at=planned_at)
