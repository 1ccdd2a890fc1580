"""The handlers of the fast path run without a task, and so does all that they await."""

import ast
from collections.abc import Iterator

import pytest

from tests.house.source import PACKAGE

NEED_A_TASK = {"TaskGroup", "current_task", "timeout", "timeout_at", "wait_for"}
"""Names in `asyncio`."""

WITHOUT_TASK = [
    *(PACKAGE / "node").rglob("*.py"),
    *(PACKAGE / "state").rglob("*.py"),
    *(PACKAGE / "server" / "requests").glob("*.py"),
    *(PACKAGE / "server" / "services" / "etcd").glob("*.py"),
    *(
        PACKAGE / "server" / "services" / "meteora" / f"{name}.py"
        for name in ("kv_service", "operations", "round_service", "rounds")
    ),
]
"""The modules of those handlers, and the layers that they call. Rare waits are among them, which few tests reach."""


def needing_a_task(text: str) -> Iterator[str]:
    for node in ast.walk(ast.parse(text)):
        if isinstance(node, ast.Attribute) and ast.unparse(node.value) == "asyncio" and node.attr in NEED_A_TASK:
            yield node.attr
        elif isinstance(node, ast.ImportFrom) and node.module == "asyncio":
            yield from NEED_A_TASK.intersection(alias.name for alias in node.names)


def test_code_without_a_task_needs_none() -> None:
    found = {str(path.relative_to(PACKAGE)): list(needing_a_task(path.read_text())) for path in WITHOUT_TASK}
    assert {path: names for path, names in found.items() if names} == {}


@pytest.mark.parametrize("text", ["import asyncio\nasyncio.timeout(1)", "from asyncio import timeout"])
def test_code_that_needs_a_task_is_found(text: str) -> None:
    assert list(needing_a_task(text)) == ["timeout"]
