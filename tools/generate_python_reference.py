"""Generates `docs/python-reference.md` from docstrings; with `--check`, only says whether it is current.

Signatures come from the source and not from `inspect.signature`, whose text differs between releases of Python.
"""

import ast
import inspect
import re
import sys
import textwrap
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import Any, Final

import meteora.client
from meteora.client.recipes.lock_handles import AsyncLockHandle, LockHandle
from meteora.embedded.cluster import Cluster, Member
from meteora.embedded.node import Node
from meteora.testing import History, Operation, OperationKind, Verdict, check_history, check_key

PAGE: Final = Path(__file__).resolve().parent.parent / "docs" / "python-reference.md"

HEAD: Final = """\
<!-- Generated from docstrings by tools/generate_python_reference.py. -->

# Python reference

[Python client](python-client.md) is the introduction. Unless a section names another module, import from \
`meteora.client`.
"""

FOR_THREADS: Final = ("Client", "Lock", "Lease", "Job", "Changes", "Mirror", "Shared", "Announcement")

Function = ast.FunctionDef | ast.AsyncFunctionDef


def page() -> str:
    """Return the whole page."""
    return "\n\n".join([HEAD.rstrip(), *sections()]) + "\n"


def sections() -> Iterator[str]:
    """Yield the paragraphs of all sections."""
    public = {name: getattr(meteora.client, name) for name in meteora.client.__all__}
    twins = [(public.pop(name), public.pop(f"Async{name}")) for name in FOR_THREADS]
    # A type of strings, which `MemberStatus` shows.
    del public["MemberRole"]
    twins.insert(1, (LockHandle, AsyncLockHandle))
    errors = [each for each in public.values() if inspect.isclass(each) and issubclass(each, Exception)]
    yield "## The client for threads"
    for blocking, _ in twins:
        yield from described(blocking)
    yield "## The client for asyncio"
    yield "Each class has the members of its twin above. A method that waits is a coroutine."
    for blocking, asynchronous in twins:
        yield from described(asynchronous, twin=blocking)
    for title, remark, values in (
        ("Arguments and results", "", [each for each in public.values() if each not in errors]),
        ("Errors", "", errors),
        (
            "Nodes in your program",
            "Import `Node` from `meteora`, and `Cluster` from `meteora.embedded.cluster`.",
            [Node, Cluster, Member],
        ),
        (
            "Checks of linearizability",
            "Import these from `meteora.testing`.",
            [History, Operation, OperationKind, Verdict, check_history, check_key],
        ),
    ):
        yield f"## {title}\n\n{remark}".rstrip()
        for value in values:
            yield from described(value)


def described(value: Any, twin: type | None = None) -> Iterator[str]:
    """Yield the paragraphs of a class or a function, without the members that a class shares with its `twin`."""
    yield f"### {value.__name__}"
    tree = definition(value)
    if not isinstance(tree, ast.ClassDef):
        yield from called(tree.name, tree)
        return
    if issubclass(value, Exception):
        yield "A kind of " + " and ".join(f"`{base.__name__}`" for base in value.__bases__) + "."
    found = members(value)
    constructor = found.pop("__init__", None)
    if isinstance(constructor, Function) and value.__name__ in {"Client", "Node", "Cluster"}:
        yield signature(value.__name__, constructor)
    yield markdown(ast.get_docstring(tree))
    own = {name: each for name, each in found.items() if twin is None or name not in members(twin)}
    if attributes := [f"- `{name}{each}" for name, each in own.items() if isinstance(each, str)]:
        yield "\n".join(attributes)
    for name, each in own.items():
        if isinstance(each, Function):
            yield f"#### {value.__name__}.{name}"
            yield from called(name, each)


@cache
def definition(value: Any) -> ast.ClassDef | Function:
    """Return the source of a class or a function."""
    (tree,) = ast.parse(inspect.getsource(value)).body
    assert isinstance(tree, ast.ClassDef | Function)
    return tree


def members(kind: type) -> dict[str, Function | str]:
    """Return the public members of a class and its bases: a method's source, or the text after an attribute's name."""
    found: dict[str, Function | str] = {}
    for base in (each for each in kind.__mro__ if each.__module__.startswith("meteora.")):
        # Of a method's overloads, the last one has the docstring.
        for name, member in dict(declared(definition(base).body)).items():
            if name == "__init__" or not (name.startswith("_") or name.endswith("_message")):
                found.setdefault(name, member)
    return found


def declared(body: list[ast.stmt]) -> Iterator[tuple[str, Function | str]]:
    """Yield the methods and attributes in the body of a class, and the documented attributes of its constructor."""
    for statement, following in zip(body, [*body[1:], None], strict=True):
        doc = ast.get_docstring(ast.Module([following] if following else [], [])) or ""
        match statement:
            case ast.FunctionDef(name=name, decorator_list=[ast.Name("property"), *_], returns=kind):
                yield name, attribute(kind, ast.get_docstring(statement) or "")
            case ast.FunctionDef(name=name) | ast.AsyncFunctionDef(name=name):
                yield name, statement
                if name == "__init__":
                    yield from declared(statement.body)
            case ast.AnnAssign(target=ast.Name(name) | ast.Attribute(attr=name), annotation=kind):
                yield name, attribute(kind, doc)
            case ast.Assign(targets=[ast.Attribute(attr=name)]) if doc:
                yield name, attribute(None, doc)
            case ast.Assign(targets=[ast.Name(name)]) if name.isupper():
                yield name, attribute(None, doc)


def attribute(kind: ast.expr | None, doc: str) -> str:
    """Return the rest of an attribute's line, after its name."""
    annotation = ": " + ast.unparse(kind).strip("'") if kind else ""
    return " ".join([f"{annotation}`", *doc.split()])


def called(name: str, function: Function) -> Iterator[str]:
    """Yield a function's signature and docstring."""
    yield signature(name, function)
    if doc := ast.get_docstring(function):
        yield markdown(doc)


def signature(name: str, function: Function) -> str:
    """Return a block with a function's arguments and result."""
    arguments = re.sub(r"^(self|cls)(, |$)", "", ast.unparse(function.args)).replace("=", " = ")
    result = ast.unparse(function.returns) if function.returns else "None"
    if any("contextmanager" in ast.unparse(each) for each in function.decorator_list):
        result = re.sub(r"Generator\[(\w+).*", r"ContextManager[\1]", result)
    line = f"{name}({arguments})" + ("" if result == "None" else f" -> {result}")
    # A line breaks only between arguments.
    unbroken = re.sub(r"(?<!,) ", "\0", line)
    lines = textwrap.fill(unbroken, 100, subsequent_indent="    ", break_long_words=False, break_on_hyphens=False)
    return "```python\n" + lines.replace("\0", " ") + "\n```"


def markdown(doc: str | None) -> str:
    """Return a docstring with fences around its indented examples."""

    def fenced(example: re.Match[str]) -> str:
        return f"```python\n{textwrap.dedent(example[0])}\n```"

    return re.sub(r"(?<=\n\n)    .*(\n+    .*)*", fenced, doc or "")


if __name__ == "__main__":
    if "--check" not in sys.argv:
        PAGE.write_text(page())
    elif PAGE.read_text() != page():
        sys.exit(f"{PAGE.name} is not current: run `make fix`")
