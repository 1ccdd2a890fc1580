"""Context managers as decorators, with checks that the whole function body runs inside the context."""

import inspect
import warnings
from collections.abc import Callable, Generator
from contextlib import AbstractAsyncContextManager, AbstractContextManager, _GeneratorContextManagerBase
from functools import wraps
from typing import Any, TypeVar, cast

F = TypeVar("F", bound=Callable[..., Any])


def in_block(new_block: Callable[[], AbstractContextManager[object]], function: F) -> F:
    """Wrap a function or generator function so that each call runs inside `with new_block()`."""
    if inspect.iscoroutinefunction(function) or inspect.isasyncgenfunction(function):
        raise TypeError(f"`Client` would block the event loop of {_name(function)}: use `AsyncClient`")

    def generate(*args: Any, **kwargs: Any) -> Generator[Any, Any, Any]:
        with new_block():
            return (yield from function(*args, **kwargs))

    def call(*args: Any, **kwargs: Any) -> Any:
        with new_block():
            return _finished(function, function(*args, **kwargs))

    return cast("F", wraps(function)(generate if inspect.isgeneratorfunction(function) else call))


def in_async_block(new_block: Callable[[], AbstractAsyncContextManager[object]], function: F) -> F:
    """Wrap a coroutine function so that each call runs inside `async with new_block()`."""
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise TypeError(_unguarded(function))

    async def call(*args: Any, **kwargs: Any) -> Any:
        async with new_block():
            return _finished(function, await function(*args, **kwargs))

    return cast("F", wraps(function)(call))


def _finished(function: Callable[..., Any], result: object) -> object:
    """Return `result`. Raise if it is the function's own generator or coroutine, hidden by another decorator."""
    lazy: Any = result.gen if isinstance(result, _GeneratorContextManagerBase) else result
    if not (inspect.iscoroutine(lazy) or inspect.isgenerator(lazy) or inspect.isasyncgen(lazy)):
        return result
    code = next(getattr(lazy, each) for each in ("cr_code", "gi_code", "ag_code") if hasattr(lazy, each))
    if code is getattr(inspect.unwrap(function), "__code__", None):
        if inspect.iscoroutine(lazy):
            lazy.close()
        raise TypeError(_unguarded(function))
    if code.co_name != "<genexpr>":
        # Only warn: the function may have done its work and returned this lazy object on purpose.
        warnings.warn(_unguarded(lazy), RuntimeWarning, stacklevel=3)
    return result


def _unguarded(function: object) -> str:
    return f"the body of {_name(function)} runs after the decorator's block has ended: open the block in that body"


def _name(function: object) -> str:
    return str(getattr(function, "__qualname__", function))
