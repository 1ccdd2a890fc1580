"""Errors raised by the Raft core.

RaftError
├── InvariantViolation   a bug, or corrupt state: the node must stop
├── CorruptEntry         bytes that are not a valid entry
├── Compacted            the requested part of the log was compacted
├── ProposalDropped      definitely not appended: retry, here or at the leader
└── InvalidConfChange    a membership change that is invalid in this configuration
    └── ChangePending    the previous change is not applied yet: retry later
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
    """The proposal was not appended to any log: there is no leader, or it accepts no proposals now."""


class InvalidConfChange(RaftError):
    """A membership change that can't be made from the current configuration."""


class ChangePending(InvalidConfChange):
    """Another membership change may be in progress: try again when it is applied."""


def ensure(condition: bool, message: str, *facts: object) -> None:
    """Raise `InvariantViolation(message)` unless the condition holds. Stays enabled under `python -O`.

    `facts` fill the `{}` placeholders in the message only on failure, which avoids formatting on hot paths.
    """
    if not condition:
        raise InvariantViolation(message.format(*facts) if facts else message)
