"""The facts about a call that changes users or members, by a client or by the node itself."""

from typing import Protocol

FORWARDED_KEY = "meteora-forwarded"
"""Metadata of a request that another node has forwarded: it is not forwarded again."""


class Asked(Protocol):
    """The facts about a request that changes users or members."""

    @property
    def deadline(self) -> float:
        """When to give up, in the loop's time."""

    @property
    def was_forwarded(self) -> bool:
        """Whether another node forwarded this request."""

    def ensure_allowed(self) -> None:
        """Raise `Unauthenticated` or `PermissionDenied` unless the caller may do this by the state of this moment."""


class OwnCall:
    """A request by the node itself, such as to leave its cluster: it needs no permission."""

    def __init__(self, deadline: float, *, was_forwarded: bool = False) -> None:
        """`deadline` is in the loop's time."""
        self.deadline = deadline
        self.was_forwarded = was_forwarded

    def ensure_allowed(self) -> None:
        """Allow it."""
