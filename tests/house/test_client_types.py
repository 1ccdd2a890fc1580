"""A typed program can name what the client returns, and its type checker finds its mistakes."""

import builtins
import re
import subprocess
import sys
import typing

import pytest

from tests.house.source import ROOT
from tools.generate_python_reference import page, sections

PROGRAM = """
from typing import Any, assert_type
from meteora.client import AsyncClient, AsyncMirror, Client, LockHandle, Mirror, Shared

class Limits:
    workers = 1

def threads(client: Client, handle: LockHandle, bare: Mirror, state: Shared) -> int:
    assert_type(client.mirror("a/", parse=Limits).settings, Limits)
    assert_type(client.mirror("a/").settings, Any)
    with client.shared("a/", parse=Limits) as shared:
        assert_type(shared.settings, Limits)
    bare, state = client.mirror("a/", parse=Limits), shared
    handle.acquire().release()
    handle.fence  # wrong
    next(client.watch("a"))  # wrong
    handle(len)(1)  # wrong
    with handle as lock:
        lock.release()  # wrong
        return lock.fence

async def tasks(client: AsyncClient, bare: AsyncMirror) -> int:
    assert_type((await client.mirror("a/", parse=Limits)).settings, Limits)
    async with client.shared("a/", parse=Limits) as shared:
        assert_type(shared.settings, Limits)
    client.mirror("a/").settings  # wrong
    client.shared("a/")["b"]  # wrong
    await client.lock("a")  # wrong
    client.lock("a")(threads)  # wrong
    async with client.lock("a") as lock:
        lock.lost  # wrong
        return lock.fence
"""


@pytest.mark.long
def test_type_checker_reports_exactly_the_mistakes():
    command = [sys.executable, "-m", "mypy", "--strict", "--config-file=", "--cache-dir=.mypy_cache/program"]
    done = subprocess.run([*command, "-c", PROGRAM], cwd=ROOT, capture_output=True, text=True, check=False)
    wrong = {str(number) for number, line in enumerate(PROGRAM.splitlines(), 1) if line.endswith("# wrong")}
    assert set(re.findall(r"<string>:(\d+): error", done.stdout)) == wrong, done.stdout + done.stderr


def test_reference_lists_each_type_that_the_client_names():
    text = page().partition("## Nodes in your program")[0]
    types = re.findall(r"(?s)### \S+\n\n```python\n(.*?)```", text) + re.findall(r"(?m)^- `\w+: (.*?)`", text)
    named = set(re.findall(r"(?<![.\w])_?[A-Z][a-z]\w+", " ".join(types)))
    listed = {path.rpartition(".")[2] for section in sections() for path in section.values}
    assert named - listed - {*vars(builtins), *typing.__all__, "Parsed_co", "Path", "PathLike"} == set()
