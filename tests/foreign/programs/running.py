"""Parts of all harnesses: starting a program, calling it by HTTP, and waiting for it."""

import json
import os
import signal
import ssl
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from pathlib import Path
from threading import Event
from typing import Any

from meteora.embedded.process import LOOPBACK, Process
from tests.foreign.programs.installed import ENVIRONMENT
from tests.polling import wait_until

PATIENCE_SECONDS = 180.0
POLL_SECONDS = 0.2
SHOWN_CHARACTERS = 8_000


def start(stack: ExitStack, command: Sequence[str], log: Path, **variables: str) -> Process:
    """Run a program until the stack ends. A failed test shows the end of its log."""
    process = Process(command, log, ENVIRONMENT | variables, cwd=log.parent, start_new_session=True).start()
    stack.callback(lambda: print(f"{log}:\n{process.output[-SHOWN_CHARACTERS:]}"))
    stack.callback(kill_with_children, process)
    return process


def kill_with_children(process: Process) -> None:
    if process.is_running:
        os.killpg(process.process.pid, signal.SIGKILL)
        process.wait(PATIENCE_SECONDS)


def wait_for(condition: Callable[[], Any], what: str) -> Any:
    """Return the first true result. This polls slowly, because most conditions cost a connection or a process."""
    results = []

    def holds() -> bool:
        if results:
            time.sleep(POLL_SECONDS)
        results.append(condition())
        return bool(results[-1])

    wait_until(holds, what, PATIENCE_SECONDS)
    return results[-1]


@contextmanager
def repeating(*steps: Callable[[], object], pause_seconds: float = POLL_SECONDS) -> Iterator[None]:
    """Repeat each step in a thread of its own while the block runs. The block's end raises their errors."""
    done = Event()

    def repeat(step: Callable[[], object]) -> None:
        while not done.wait(pause_seconds):
            step()

    with ThreadPoolExecutor(len(steps)) as threads:
        results = threads.map(repeat, steps)
        try:
            yield
        finally:
            done.set()
            list(results)


class Http:
    """A client of a server on the loopback."""

    def __init__(self, port: int, tls: ssl.SSLContext | None = None) -> None:
        self.port = port
        self.address = f"{LOOPBACK}:{port}"
        self._tls = tls

    def connection(self) -> closing[HTTPConnection]:
        if self._tls:
            return closing(HTTPSConnection(self.address, timeout=PATIENCE_SECONDS, context=self._tls))
        return closing(HTTPConnection(self.address, timeout=PATIENCE_SECONDS))

    def attempt(self, method: str, path: str, body: object = None) -> tuple[int, Any]:
        """Return the status and the content; status 0 if the connection fails."""
        with suppress(ConnectionError, ssl.SSLEOFError, HTTPException), self.connection() as connection:
            connection.request(method, path, body and json.dumps(body), {"Content-Type": "application/json"})
            response = connection.getresponse()
            is_json = response.getheader("Content-Type") == "application/json"
            return response.status, json.load(response) if is_json else response.read().decode()
        return 0, None

    def call(self, method: str, path: str, body: object = None) -> Any:
        status, content = self.attempt(method, path, body)
        assert status in (200, 201), f"{method} {path}: {status} {content}"
        return content

    def is_ok(self, path: str) -> bool:
        return self.attempt("GET", path)[0] == 200
