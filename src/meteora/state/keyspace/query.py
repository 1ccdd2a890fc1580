"""The parameters of a range read. `meteora.state.keyspace.reads` executes it."""

from enum import IntEnum
from typing import NamedTuple


class Order(IntEnum):
    """The sort targets of a range read."""

    KEY = 0
    VERSION = 1
    CREATE_REVISION = 2
    MOD_REVISION = 3
    VALUE = 4


class Query(NamedTuple):
    """A range read. For the range format, see `meteora.state.keyspace.transaction`."""

    key: bytes
    end: bytes = b""
    revision: int = 0
    """The revision to read at, or 0 for the latest."""
    limit: int = 0
    """Maximum keys in the response, or 0 for no limit."""
    order: Order = Order.KEY
    is_descending: bool = False
    keys_only: bool = False
    count_only: bool = False
    min_mod_revision: int = 0
    """A revision filter, like the next three fields. 0 disables the filter."""
    max_mod_revision: int = 0
    min_create_revision: int = 0
    max_create_revision: int = 0
    is_serializable: bool = False
    """Whether the node may serve the read from its local state, which may be stale."""

    @property
    def has_filters(self) -> bool:
        """Whether any revision filter is set."""
        return bool(
            self.min_mod_revision or self.max_mod_revision or self.min_create_revision or self.max_create_revision
        )
