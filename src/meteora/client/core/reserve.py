"""The mark on writes that a full store still accepts, because they serve to free space. No I/O."""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

from meteora.http2 import Header

reserve_metadata: Final[ContextVar[tuple[Header, ...]]] = ContextVar("meteora_reserve", default=())
"""The metadata that the writes of this task or thread have for it."""


@contextmanager
def using_reserve() -> Iterator[None]:
    """Mark the transactions and grants of a block."""
    token = reserve_metadata.set(((b"meteora-reserve", b"true"),))
    try:
        yield
    finally:
        reserve_metadata.reset(token)
