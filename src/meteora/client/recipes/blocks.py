"""Context managers that raise a helpful error if they are iterated, indexed or awaited instead of entered."""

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
    """A mixin that explains the correct usage when a context manager is used without `with`."""

    statement = ""
    alternative = ""
    """A suffix for the error message that describes the alternative to `with`, if there is one."""

    # Hide these methods from type checkers, which would accept the misuse and treat later code as unreachable.
    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> NoReturn:
            raise AttributeError(f"{name!r} exists only inside a block: write `{self.statement}:`{self.alternative}")

        def _refuse(self, *_: object) -> NoReturn:
            raise TypeError(f"this object is a context manager: write `{self.statement}:`{self.alternative}")

        __await__ = __iter__ = __aiter__ = __getitem__ = _refuse


class _Block(Hint, _GeneratorContextManager[T]):
    """A context manager that closes its generator even if a signal handler raises outside the generator."""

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
        # If a signal handler raises before the `try`, Python closes the generator once the exception is freed.
        try:
            return super().__exit__(*ending)
        finally:
            self.gen.close()


class _AsyncBlock(Hint, _AsyncGeneratorContextManager[T]):
    """A context manager of the asyncio client."""

    def __call__(self, function: F) -> F:
        return in_async_block(self._recreate_cm, function)


def warn_after_block(name: str) -> None:
    """Warn about a read from a mirror or shared state that no longer receives updates."""
    warn(f"this {name} may be stale, because its `with` block has ended: read it inside the block, or don't use `with`")


def block_ended(name: str) -> NotApplied:
    """Return the error for waiting on a watch or mirror that no longer receives updates."""
    return NotApplied(f"no further changes will arrive: this {name}'s `with` block has ended, or the client is closed")


def block(statement: str) -> Callable[[Callable[P, Iterator[T]]], Callable[P, AbstractContextManager[T]]]:
    """Return a decorator like `contextlib.contextmanager`. Usage errors suggest `with <statement>`."""
    kind: Any = type("Block", (_Block,), {"statement": f"with {statement}"})
    return lambda function: wraps(function)(lambda *args, **kwargs: kind(function, args, kwargs))


def async_block(
    statement: str,
) -> Callable[[Callable[P, AsyncIterator[T]]], Callable[P, AbstractAsyncContextManager[T]]]:
    """Return a decorator like `contextlib.asynccontextmanager`. Usage errors suggest `async with <statement>`."""
    kind: Any = type("Block", (_AsyncBlock,), {"statement": f"async with {statement}"})
    return lambda function: wraps(function)(lambda *args, **kwargs: kind(function, args, kwargs))
