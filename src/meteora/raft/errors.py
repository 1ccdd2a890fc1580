"""Errors raised by the Raft core.

`InvariantViolation` means a bug or corrupt state, so the node must stop. After `ProposalDropped` or `ChangePending`,
nothing was appended, and the caller may retry.
"""


class RaftError(Exception):
    """Base class for all Raft core errors."""


class InvariantViolation(RaftError):
    """An invariant is broken. The replicas could diverge, so the node stops."""


class CorruptEntry(RaftError):
    """The bytes of a log entry fail their checksum, or can't be read."""


class Compacted(RaftError):
    """The requested entry is below the first index of the log."""


class ProposalDropped(RaftError):
    """The proposal was not appended to any log, because this node could neither accept nor forward it."""


class InvalidConfChange(RaftError):
    """A membership change that is malformed, or can't be made from the current configuration."""


class ChangePending(InvalidConfChange):
    """Another membership change may be in progress: try again when it is applied."""


def ensure(condition: bool, message: str, *facts: object) -> None:
    """Raise `InvariantViolation(message)` unless the condition holds. Stays enabled under `python -O`.

    `facts` fill the `{}` placeholders in the message only on failure, which avoids formatting on hot paths.
    """
    if not condition:
        raise InvariantViolation(message.format(*facts) if facts else message)
