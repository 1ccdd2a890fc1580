"""The result of a command, the same on each replica."""

import struct
from enum import IntEnum
from typing import Final, NamedTuple

from meteora.state.keyspace.store import Result

_OUTCOME: Final = struct.Struct(">IB")


class Outcome(IntEnum):
    """The outcomes of a command. The numbers are part of the rolling hash."""

    APPLIED = 0
    """It is applied now."""
    DUPLICATE = 1
    """It had been applied before."""
    EXPIRED = 2
    """It is not applied now, and no record tells whether it had been applied before."""
    REFUSED = 3
    """It is not applied, because the state has changed since the decision that it relies on."""


def encode_outcome(number: int, outcome: Outcome) -> bytes:
    """Return the rolling hash's input for a command that was not applied. `number` is its place in its entry."""
    return _OUTCOME.pack(number, outcome)


class WriteResult(NamedTuple):
    """The result of an applied write.

    The caller gets None in its place if the write is applied, but this node has not seen that: it has got the write in
    a snapshot, or another node sent it first.
    """

    index: int  # type: ignore[assignment]  # hides tuple.index, which nobody asks of a result
    """The index of the entry that applied the write; 0 if it was applied before, and only its result is kept."""
    revision: int = 0
    """The revision of the keyspace after it; 0 below the feature level of revisions."""
    effect: Result = None
    """The effect of a command, or why it had none. If a lease was ended before, only its revision is kept."""
    replaced: list[bytes | None] | None = None
    """`Keyspace.replaced` of a put or a transaction that this node has just applied. It saves a read of the history.
    Empty for a delete that has found no key."""
    command_value: bytes | None = None
    """The value of a command that `keeps_result`. A client may have given its request id to another write, too."""


class Applied(NamedTuple):
    """The result of one command, with the request id of its write."""

    client_id: int
    sequence: int
    outcome: Outcome
    result: WriteResult | None = None
    """None unless the command is applied now."""
