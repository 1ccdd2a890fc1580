"""The client, and the commands, on a Python that lacks what nodes need."""

import subprocess
import sys

import pytest

from tests.client.nodes import needs_server

WITHOUT_UNIX_CALLS = """
import asyncio, concurrent.futures.thread, logging, os, random, select, selectors, ssl, sys, threading, time, uuid
del os.register_at_fork, os.O_NONBLOCK, os.O_CLOEXEC, time.clock_gettime, time.CLOCK_MONOTONIC, time.CLOCK_BOOTTIME
del select.poll, select.epoll, selectors.PollSelector
sys.modules.update(dict.fromkeys(["rocksdict", "uvloop", "fcntl", "resource"]))
from pathlib import Path
from meteora.client import Client
from meteora.text_files import read_text
assert read_text(Path(os.__file__), 1 << 20)
with Client(sys.argv[1], timeout_seconds=30) as client, client.lock("without Unix") as lock:
    lock.put("fenced", "value")
    print(client.get("fenced"))
"""


def python(program: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run([sys.executable, "-c", program, *arguments], capture_output=True, text=True, check=False)


def test_the_client_needs_no_call_of_unix(endpoints: str) -> None:
    done = python(WITHOUT_UNIX_CALLS, endpoints)
    assert (done.stdout, done.stderr) == ("b'value'\n", "")


@pytest.mark.parametrize("module", ["rocksdict", "uvloop", "fcntl"])
@needs_server
def test_start_names_the_module_that_is_missing(module: str, tmp_path) -> None:
    program = f"import sys; sys.modules['{module}'] = None; from meteora.__main__ import main; main()"
    done = python(program, "start", "-d", str(tmp_path))
    assert done.returncode == 1
    assert done.stderr.startswith(f"meteora: error: this Python lacks the module {module}")


@needs_server
def test_node_names_the_module_that_is_missing() -> None:
    done = python("import sys; sys.modules['rocksdict'] = None; import meteora; meteora.Node()")
    assert "StartupError: this Python lacks the module rocksdict" in done.stderr
