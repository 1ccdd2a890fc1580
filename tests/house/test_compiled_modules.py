"""Rules for the modules that wheels have compiled, whose breach shows in no test of the sources."""

import ast
import inspect
from collections.abc import Iterator
from enum import Enum
from importlib import import_module
from pathlib import Path
from threading import Thread
from typing import Any, Protocol

from tests.house.source import PACKAGE, compiled_modules


def is_native(each: type[Any]) -> bool:
    """Whether mypyc gives a class a layout of its own. The others stay classes of Python."""
    return not issubclass(each, BaseException | Enum | tuple) and Protocol not in each.__bases__


def with_loose_bases(modules: list[str]) -> Iterator[str]:
    """The classes that inherit from a class of Python whose objects have a `__dict__` or weak references."""
    for module in modules:
        for name, each in inspect.getmembers(import_module(module), inspect.isclass):
            if each.__module__ != module or not is_native(each):
                continue
            others = [base for base in each.__mro__ if base.__module__ not in modules]
            if any(base.__dictoffset__ or base.__weakrefoffset__ for base in others):
                yield f"{module}.{name}"


def test_compiled_classes_have_bases_that_keep_their_layout() -> None:
    assert list(with_loose_bases(compiled_modules())) == []


class Loose(Thread):
    """A class that corrupts memory once it is compiled."""


def test_compiled_class_with_a_loose_base_is_found() -> None:
    assert list(with_loose_bases([__name__])) == [f"{__name__}.Loose"]


def path_of(module: str) -> Path:
    return PACKAGE.parent / (module.replace(".", "/") + ".py")


def awaiting_in_finally(module: str, text: str) -> Iterator[str]:
    """The coroutines that wait for something in a `finally`: once compiled, they lose the exception on the way."""
    for function in ast.walk(ast.parse(text)):
        if isinstance(function, ast.AsyncFunctionDef):
            tries = [each for each in ast.walk(function) if isinstance(each, ast.Try)]
            last = [node for each in tries for step in each.finalbody for node in ast.walk(step)]
            if any(isinstance(node, ast.Await) for node in last):
                yield f"{module}.{function.name}"


def test_compiled_coroutines_wait_for_nothing_in_finally() -> None:
    texts = {name: path_of(name).read_text() for name in compiled_modules()}
    assert [each for name, text in texts.items() for each in awaiting_in_finally(name, text)] == []


def test_coroutine_that_waits_in_finally_is_found() -> None:
    text = "async def end():\n    try:\n        return 1\n    finally:\n        await closed\n"
    assert list(awaiting_in_finally("module", text)) == ["module.end"]


CONSUMERS = {"all", "any", "bytes", "deque", "extend", "join", "max", "min", "next", "set", "sorted", "sum", "tuple"}
"""Functions that take all of a generator expression at once, or that mypyc turns into a loop."""


def lazy_expressions(module: str, text: str) -> Iterator[str]:
    """The generator expressions that are read later: once compiled, each is a list of all its items."""
    for parent in ast.walk(ast.parse(text)):
        is_consumed = isinstance(parent, ast.Call) and ast.unparse(parent.func).rpartition(".")[2] in CONSUMERS
        if not is_consumed and not isinstance(parent, ast.Starred):
            children = ast.iter_child_nodes(parent)
            yield from (f"{module}:{each.lineno}" for each in children if isinstance(each, ast.GeneratorExp))


def test_compiled_modules_have_no_lazy_expressions() -> None:
    assert [each for name in compiled_modules() for each in lazy_expressions(name, path_of(name).read_text())] == []


def test_lazy_expression_is_found() -> None:
    text = "size = sum(len(each) for each in scan)\nfirst = islice((decode(each) for each in scan), 10)\n"
    assert list(lazy_expressions("module", text)) == ["module:2"]


WITHOUT_EFFECT = {"_end_of_bytes", "bisect_left", "len", "max", "min", "whole_blocks"}
"""Functions that may be called twice."""


def bounds_with_effects(module: str, text: str) -> Iterator[str]:
    """The calls in the bounds of slices: once compiled, a bound may be evaluated twice."""
    slices = [each for each in ast.walk(ast.parse(text)) if isinstance(each, ast.Slice)]
    for call in [node for each in slices for node in ast.walk(each) if isinstance(node, ast.Call)]:
        if ast.unparse(call.func) not in WITHOUT_EFFECT:
            yield f"{module}:{call.lineno}"


def test_bounds_of_compiled_slices_have_no_effects() -> None:
    assert [each for name in compiled_modules() for each in bounds_with_effects(name, path_of(name).read_text())] == []


def test_bound_with_an_effect_is_found() -> None:
    text = "rest = data[len(head) :]\nrest = rest[tls.write(rest) :]\n"
    assert list(bounds_with_effects("module", text)) == ["module:2"]
