"""A cluster of PySyncObj, and the program that runs on its leader."""

import json
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import asdict
from pathlib import Path
from typing import Any, Final, Self

from bench.processes import NotReady, free_port
from bench.program import Task
from bench.systems import new_folder
from meteora.embedded.process import wait_until

START_SECONDS: Final = 60.0
STOP_SECONDS: Final = 10.0

SETTINGS: Final = "journal on (which it never fsyncs), the program on the leader, else all as by default"

_UNCOMPACTED: Final = {"logCompactionMinEntries": 10**9}
"""With short ticks, a compaction of the log can lose the callbacks of calls."""

TUNINGS: Final[Mapping[str, Mapping[str, object]]] = {
    "pysyncobj, short ticks": {"autoTickPeriod": 0.001, "appendEntriesPeriod": 0.001, **_UNCOMPACTED},
    "pysyncobj, no batches": {
        "autoTickPeriod": 0.005,
        "appendEntriesPeriod": 0.01,
        "appendEntriesUseBatch": False,
        **_UNCOMPACTED,
    },
}
"""Settings that spare a call the default wait of 0.1 s for the next append."""


class LineProcess:
    """One process, asked by lines."""

    def __init__(self, command: Sequence[str]) -> None:
        """Starts it."""
        self._process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def tell(self, line: str) -> None:
        """Send a line."""
        assert self._process.stdin is not None
        self._process.stdin.write(line + "\n")
        self._process.stdin.flush()

    def answer(self) -> str:
        """Return its next line. Raise `NotReady` if it is gone."""
        assert self._process.stdout is not None
        answer = self._process.stdout.readline()
        if not answer:
            raise NotReady(f"{self._process.args!r} has ended")
        return answer.strip()

    def ask(self, line: str) -> str:
        """Send a line, and return the answer."""
        self.tell(line)
        return self.answer()

    def stop(self) -> None:
        """Ends its input, and kills it if it goes on."""
        with self._process:
            assert self._process.stdin is not None
            self._process.stdin.close()
            try:
                self._process.wait(STOP_SECONDS)
            except subprocess.TimeoutExpired:
                self._process.kill()


@contextmanager
def running(nodes: int, folder: Path, tuning: str = "") -> Iterator[list[LineProcess]]:
    """A fresh cluster that has a leader; afterwards it is stopped and its data are gone."""
    addresses = [f"127.0.0.1:{free_port()}" for _ in range(nodes)]
    command = [sys.executable, "-m", "bench.pysyncobj_node", json.dumps(TUNINGS.get(tuning, {}))]
    started: list[LineProcess] = []
    with new_folder(folder) as data:
        try:
            for own in addresses:
                (data / own).mkdir()
                started.append(
                    LineProcess([*command, str(data / own), own, *(each for each in addresses if each != own)])
                )
            yield started
        finally:
            for node in started:
                node.stop()


def leader(nodes: list[LineProcess]) -> LineProcess:
    """Return the leader, once all nodes are ready."""
    leaders: list[LineProcess] = []

    def all_are_ready() -> bool:
        roles = [node.ask("role") for node in nodes]
        leaders[:] = [node for node, role in zip(nodes, roles, strict=True) if role == "leader"]
        return len(leaders) == 1 and "none" not in roles

    wait_until(all_are_ready, "PySyncObj has a leader", START_SECONDS)
    return leaders[0]


def measure(nodes: list[LineProcess], task: Task) -> Any:
    """Return the findings of the program that runs on the leader, as `program.Findings` has them."""
    return json.loads(leader(nodes).ask(f"run {json.dumps(asdict(task))}"))
