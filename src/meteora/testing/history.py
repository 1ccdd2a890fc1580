"""Client histories: operations with their call times and return times.

Times can come from any monotonic source that all clients share, such as a clock or a counter. An operation with an
unknown outcome never returns: it may take effect at any time after its call.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from enum import Enum
from math import inf


class OperationKind(Enum):
    """The kinds of operations on a key."""

    GET = "get"
    PUT = "put"
    DELETE = "delete"


@dataclass(slots=True)
class Operation:
    """One operation of one client."""

    client: int
    kind: OperationKind
    key: bytes
    value: bytes | None
    """The value that was put or read; None for a delete, a missing key, or a get without a response."""
    called_at: float
    returned_at: float = inf
    """The return time; infinite if the outcome is unknown."""

    def __str__(self) -> str:
        shown = "" if self.kind is OperationKind.DELETE else f" {self.value!r}"
        return (
            f"[{self.called_at:g} .. {self.returned_at:g}] client {self.client} {self.kind.value} {self.key!r}{shown}"
        )


@dataclass(slots=True)
class History:
    """The operations of all clients, in the order of their calls."""

    operations: list[Operation] = field(default_factory=list)

    def call(self, client: int, kind: OperationKind, key: bytes, value: bytes | None, now: float) -> Operation:
        """Record the start of an operation, and return it. For a get, `returned` supplies the value."""
        operation = Operation(client, kind, key, value, now)
        self.operations.append(operation)
        return operation

    def returned(self, operation: Operation, now: float, value: bytes | None = None) -> None:
        """Record that an operation succeeded. For a get, `value` is the value read."""
        operation.returned_at = now
        if operation.kind is OperationKind.GET:
            operation.value = value

    def had_no_effect(self, operation: Operation) -> None:
        """Remove an operation that definitely had no effect."""
        self.operations.remove(operation)

    def by_key(self) -> Iterator[tuple[bytes, list[Operation]]]:
        """Yield each key with its operations. Omit gets without a response, which constrain nothing."""
        keys: dict[bytes, list[Operation]] = {}
        for operation in self.operations:
            if operation.kind is not OperationKind.GET or operation.returned_at < inf:
                keys.setdefault(operation.key, []).append(operation)
        yield from keys.items()
