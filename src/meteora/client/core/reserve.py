"""The marker for writes that may use a full store's reserved space. No I/O."""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

from meteora.http2 import Header

reserve_metadata: Final[ContextVar[tuple[Header, ...]]] = ContextVar("meteora_reserve", default=())
"""The marker metadata for writes from the current task or thread; empty outside `using_reserve`."""


@contextmanager
def using_reserve() -> Iterator[None]:
    """Allow the transactions and lease grants in a block to use the store's reserved space."""
    token = reserve_metadata.set(((b"meteora-reserve", b"true"),))
    try:
        yield
    finally:
        reserve_metadata.reset(token)
