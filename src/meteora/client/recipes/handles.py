"""Handles for opening a mirror or shared state, with or without a `with` block."""

from collections.abc import Callable, Generator, Hashable
from contextlib import AbstractAsyncContextManager
from functools import partial
from typing import Any, Final, Generic, NamedTuple, TypeVar

from meteora.client.aio.calls import AsyncCalls
from meteora.client.recipes.blocks import Hint
from meteora.client.recipes.residents import F, residents_of

T = TypeVar("T")

IN_BLOCK: Final = "this object is already in use by a `with` block: get a new one from the client"


class Source(NamedTuple, Generic[T]):
    """A factory for a mirror or shared state."""

    key: Hashable
    """The cache key. Without `with`, sources with equal keys share one watch per client and event loop."""
    context: Callable[[AsyncCalls, T | None], AbstractAsyncContextManager[T]]
    """The context manager factory. Its second argument is the previous instance or None, as a fallback in an outage."""


class AsyncHandle(Hint, Generic[F]):
    """A mirror or shared state: `async with` opens it for a block, and `await` opens it and leaves it open."""

    def __init__(self, calls: AsyncCalls, method: str, source: Source[F]) -> None:
        self.statement = f"async with client.{method}(...) as {method}"
        self.alternative = ", or await it"
        self._calls = calls
        self._key = source.key
        self._context = partial(source.context, calls)
        self._last: F | None = None
        self._block: AbstractAsyncContextManager[F] | None = None

    def __await__(self) -> Generator[Any, None, F]:
        return self._follow().__await__()

    async def _follow(self) -> F:
        value = self._last = await residents_of(self._calls.pool).follow(self._key, lambda: self._context(self._last))
        return value

    async def __aenter__(self) -> F:
        if self._block is not None:
            raise RuntimeError(IN_BLOCK)
        self._block = self._context(None)
        try:
            return await self._block.__aenter__()
        except BaseException:
            self._block = None
            raise

    async def __aexit__(self, *ending: Any) -> bool | None:
        block, self._block = self._block, None
        assert block is not None
        return await block.__aexit__(*ending)
