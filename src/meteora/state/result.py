"""The result of a command, the same on each replica."""

import struct
from enum import IntEnum
from typing import Final, NamedTuple

from meteora.state.keyspace.store import Result

_OUTCOME: Final = struct.Struct(">IB")


class Outcome(IntEnum):
    """The outcomes of a command. The numbers are part of the rolling hash."""

    APPLIED = 0
    """The command was executed by this entry. Its result may still be a `Refusal`."""
    DUPLICATE = 1
    """A command with the same request id was already executed."""
    EXPIRED = 2
    """The command was skipped, and it is unknown whether it was applied earlier."""
    REFUSED = 3
    """An authentication change was rejected, because the state that it was based on has changed."""


def encode_outcome(number: int, outcome: Outcome) -> bytes:
    """Return the rolling hash input for a command that was not applied. `number` is its position in the entry."""
    return _OUTCOME.pack(number, outcome)


class WriteResult(NamedTuple):
    """The result of an applied write.

    The caller may get None instead if the write was applied but this node did not observe the result. That happens if
    the write arrived in a snapshot, or if an earlier attempt applied it.
    """

    index: int  # type: ignore[assignment]  # shadows tuple.index, which is unused
    """The index of the entry that applied the write, or 0 for a stored result of an earlier attempt."""
    revision: int = 0
    """The keyspace revision after the write, or 0 below feature level 2."""
    effect: Result = None
    """The effect of the command, the reason why it was rejected, or None if neither is reported."""
    replaced: list[bytes | None] | None = None
    """`Keyspace.replaced` of a just-applied `TRANSACTION`, or of a put without `keeps_result`. It saves a history read.
    Empty for a `DELETE` of a missing key. None for other or rejected commands, and below feature level 2.
    """
    command_value: bytes | None = None
    """The value of a just-applied keyspace command with `keeps_result`, else None. Used to detect a request id reused
    for a different write.
    """


class Applied(NamedTuple):
    """The result of one command, with the request id of its write."""

    client_id: int
    sequence: int
    outcome: Outcome
    result: WriteResult | None = None
    """The result. None for a duplicate or expired command, and for a rejected one below feature level 2."""
