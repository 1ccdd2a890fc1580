"""Context managers whose errors say how to open their block, for callers that forget the `with`."""

import inspect
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    _AsyncGeneratorContextManager,
    _GeneratorContextManager,
)
from functools import wraps
from typing import TYPE_CHECKING, Any, NoReturn, ParamSpec, TypeVar

from meteora.client.core.program_warnings import warn
from meteora.client.recipes.decorators import F, in_async_block, in_block
from meteora.errors import NotApplied

P = ParamSpec("P")
T = TypeVar("T")


class Hint:
    """The part of a context manager that is used only without its block."""

    statement = ""
    alternative = ""
    """The words for a use without a block, if there is one."""

    # A type checker must report these uses. It would accept them, and skip the code after them.
    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> NoReturn:
            raise AttributeError(f"{name!r} exists only inside a block: write `{self.statement}:`{self.alternative}")

        def _refuse(self, *_: object) -> NoReturn:
            raise TypeError(f"this object is a context manager: write `{self.statement}:`{self.alternative}")

        __await__ = __iter__ = __aiter__ = __getitem__ = _refuse


class _Block(Hint, _GeneratorContextManager[T]):
    """A context manager that ends its generator even if a signal handler raises outside of that."""

    def __call__(self, function: F) -> F:
        return in_block(self._recreate_cm, function)

    def __enter__(self) -> T:
        is_first = inspect.getgeneratorstate(self.gen) == inspect.GEN_CREATED
        try:
            return super().__enter__()
        except BaseException:
            if is_first:
                self.gen.close()
            raise

    def __exit__(self, *ending: Any) -> bool | None:
        # If a handler raises before the `try`, Python closes the generator when the program drops the error.
        try:
            return super().__exit__(*ending)
        finally:
            self.gen.close()


class _AsyncBlock(Hint, _AsyncGeneratorContextManager[T]):
    """A context manager of the asyncio client."""

    def __call__(self, function: F) -> F:
        return in_async_block(self._recreate_cm, function)


def warn_after_block(name: str) -> None:
    """Warn of a read of a mirror or shared state that no longer follows the store."""
    warn(f"the block of this {name} has ended, so it may be stale: read it inside the block, or don't use `with`")


def block_ended(name: str) -> NotApplied:
    """Return the error of a wait for a watch or mirror that no longer follows the store."""
    return NotApplied(f"no further change will arrive: the block of this {name} has ended, or the client is closed")


def block(statement: str) -> Callable[[Callable[P, Iterator[T]]], Callable[P, AbstractContextManager[T]]]:
    """Decorate as `contextlib.contextmanager`. `statement` is that of the `with`."""
    kind: Any = type("Block", (_Block,), {"statement": f"with {statement}"})
    return lambda function: wraps(function)(lambda *args, **kwargs: kind(function, args, kwargs))


def async_block(
    statement: str,
) -> Callable[[Callable[P, AsyncIterator[T]]], Callable[P, AbstractAsyncContextManager[T]]]:
    """Decorate as `contextlib.asynccontextmanager`. `statement` is that of the `async with`."""
    kind: Any = type("Block", (_AsyncBlock,), {"statement": f"async with {statement}"})
    return lambda function: wraps(function)(lambda *args, **kwargs: kind(function, args, kwargs))
