"""The site of shop.py under any server, on three nodes with mutual TLS. No request may fail."""

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

from meteora.client import Client
from meteora.embedded.process import Process
from tests.cluster.secure import SecureCluster
from tests.foreign.programs.installed import ENVIRONMENT, installed
from tests.foreign.programs.running import PATIENCE_SECONDS, Http, repeating, start, wait_for

WORKERS = 3
FOLDER = Path(__file__).parent


class Site:
    def __init__(self, stack: ExitStack, folder: Path, port: int, cluster: SecureCluster) -> None:
        self.http = Http(port)
        self.client = stack.enter_context(Client(cluster.endpoints, tls=cluster.tls, timeout_seconds=PATIENCE_SECONDS))
        self.master: Process
        self._stack = stack
        self._folder = folder
        self._variables = cluster.variables | {"PYTHONPATH": f"{ENVIRONMENT['PYTHONPATH']}:{FOLDER}"}

    def start(self, program: str, *arguments: str) -> Process:
        return start(self._stack, [installed(program), *arguments], self._folder / f"{program}.log", **self._variables)

    @contextmanager
    def served_by(self, program: str, *arguments: str) -> Iterator[None]:
        """Run the workers' master during a block. It must end well, and log no error."""
        self.master = self.start(program, *arguments)
        wait_for(lambda: self.http.is_ok("/colour") or not self.master.is_running, f"{program} serves")
        assert self.master.is_running
        yield
        assert self.master.stop(timeout_seconds=PATIENCE_SECONDS) == 0
        assert "Traceback" not in self.master.output

    def get(self, path: str) -> list:
        """Return a worker's pid and its result."""
        return self.http.call("GET", path)

    def burst(self, path: str) -> list:
        """Return the responses to requests that compete with each other."""
        with ThreadPoolExecutor(WORKERS) as threads:
            return list(threads.map(self.get, [path] * WORKERS))

    def set_colour(self, colour: str) -> set[int]:
        """Change the setting, wait until all workers show it, and return their pids."""
        self.client.put("flags/colour", colour)
        workers = set()

        def all_show_it() -> bool:
            workers.update(pid for pid, shown in self.burst("/colour") if shown == colour)
            return len(workers) >= WORKERS

        wait_for(all_show_it, f"all workers show {colour}")
        return workers

    @contextmanager
    def counting(self, path: str) -> Iterator[None]:
        """Request numbers before, in and after the block. Fail if one is skipped or comes twice."""
        numbers = []

        def wait_for_numbers() -> None:
            enough = len(numbers) + 20
            wait_for(lambda: len(numbers) >= enough, f"{path} answers")

        with repeating(lambda: numbers.extend(number for _, number in self.burst(path)), pause_seconds=0):
            wait_for_numbers()
            yield
            wait_for_numbers()
        assert sorted(numbers) == list(range(1, len(numbers) + 1))

    @contextmanager
    def trading(self) -> Iterator[None]:
        """Use a counter, a lock and a queue during a block. Each order must be shipped once, and no hold may stay."""
        with self.counting("/visit"), self.counting("/invoice"), self.counting("/order"):
            yield
        assert [key for key in self.client.keys("orders/") if ".claims/" not in key] == []
        wait_for(lambda: not self.client.keys("locks/"), "all locks are free")

    def replace_workers(self, replace: Callable[[], object] = lambda: None) -> None:
        """Wait until `replace`, or their age, has ended the workers. New ones must have and follow the settings."""
        old = self.set_colour("green")
        replace()
        wait_for(lambda: not any(Path(f"/proc/{pid}").exists() for pid in old), "the old workers have ended")
        assert {colour for _, colour in self.burst("/colour")} == {"green"}
        self.set_colour("white")
