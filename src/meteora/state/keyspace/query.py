"""A read of a range, as a client asks for it. `meteora.state.keyspace.reads` runs it."""

from enum import IntEnum
from typing import NamedTuple


class Order(IntEnum):
    """Orders of a range."""

    KEY = 0
    VERSION = 1
    CREATE_REVISION = 2
    MOD_REVISION = 3
    VALUE = 4


class Query(NamedTuple):
    """A read of a range (see `meteora.state.keyspace.transaction`)."""

    key: bytes
    end: bytes = b""
    revision: int = 0
    """The one to read at; 0: the latest."""
    limit: int = 0
    """Keys in the answer; 0: all."""
    order: Order = Order.KEY
    is_descending: bool = False
    keys_only: bool = False
    count_only: bool = False
    min_mod_revision: int = 0
    """This and the next three leave keys out; 0: none."""
    max_mod_revision: int = 0
    min_create_revision: int = 0
    max_create_revision: int = 0
    is_serializable: bool = False
    """Whether the node may answer from its own state, however old that is."""

    @property
    def has_filters(self) -> bool:
        """Whether keys of the range may be left out."""
        return bool(
            self.min_mod_revision or self.max_mod_revision or self.min_create_revision or self.max_create_revision
        )
