"""The context of a call that changes users or members, made by a client or by the node itself."""

from typing import Protocol

FORWARDED_KEY = "meteora-forwarded"
"""Metadata key that marks a request forwarded by another node, to prevent forwarding loops."""


class CallContext(Protocol):
    """A request's deadline, forwarding status and permission check."""

    @property
    def deadline(self) -> float:
        """The request's deadline, in loop time."""

    @property
    def was_forwarded(self) -> bool:
        """Whether another node forwarded this request."""

    def ensure_allowed(self) -> None:
        """Raise `Unauthenticated` or `PermissionDenied` unless the current auth state allows the request."""


class OwnCall:
    """A request by the node itself, such as to leave its cluster. It skips the local permission check."""

    def __init__(self, deadline: float, *, was_forwarded: bool = False) -> None:
        """`deadline` is in loop time."""
        self.deadline = deadline
        self.was_forwarded = was_forwarded

    def ensure_allowed(self) -> None:
        """Do nothing: a node does not check permissions for its own requests."""
