"""Programs that use a node, and the nodes' processes."""

import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack

import pytest

Program = Callable[..., "subprocess.Popen[str]"]


@pytest.fixture
def program() -> Iterator[Program]:
    """A function that starts Python with a source text and arguments. The test's end kills it."""
    with ExitStack() as programs:

        def start(source: str, *arguments: object) -> "subprocess.Popen[str]":
            command = [sys.executable, "-c", source, *map(str, arguments)]
            process = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, start_new_session=True
            )
            programs.enter_context(process)
            programs.callback(process.kill)
            return process

        yield start
