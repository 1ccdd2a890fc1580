"""The site of shop.py under gunicorn, on three nodes with mutual TLS. No request may fail."""

import signal
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

import pytest

from meteora.client import Client
from tests.cluster.secure import SecureCluster
from tests.foreign.programs.installed import installed
from tests.foreign.programs.running import PATIENCE_SECONDS, Http, repeating, start, wait_for

pytestmark = pytest.mark.timeout(900)

WORKERS = 3


class Site:
    def __init__(self, stack: ExitStack, folder: Path, port: int, cluster: SecureCluster, options: list[str]) -> None:
        self._http = Http(port)
        self._client = stack.enter_context(Client(cluster.endpoints, tls=cluster.tls, timeout_seconds=PATIENCE_SECONDS))
        command = [installed("gunicorn"), f"--bind={self._http.address}", "--no-control-socket", f"--workers={WORKERS}"]
        command += ["--timeout=0", "--graceful-timeout=600", f"--pythonpath={Path(__file__).parent}", *options, "shop"]
        self.master = start(stack, command, folder / "gunicorn.log", **cluster.variables)
        wait_for(lambda: self._http.is_ok("/colour") or not self.master.is_running, "gunicorn serves")
        assert self.master.is_running

    def burst(self, path: str) -> list:
        """Return the responses to requests that compete with each other."""
        with ThreadPoolExecutor(WORKERS) as threads:
            return list(threads.map(partial(self._http.call, "GET"), [path] * WORKERS))

    def set_colour(self, colour: str) -> set[int]:
        """Change the setting, wait until all workers show it, and return their pids."""
        self._client.put("flags/colour", colour)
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


@pytest.fixture(params=[[], ["--preload"]], ids=["plain", "preload"])
def site(request, stack, tmp_path, free_port, cluster) -> Iterator[Site]:
    site = Site(stack, tmp_path, free_port(), cluster, request.param)
    yield site
    assert site.master.stop(timeout_seconds=PATIENCE_SECONDS) == 0
    assert "Traceback" not in site.master.output


def test_workers_outlast_the_leader(site, cluster):
    with site.counting("/visit"), site.counting("/invoice"):
        workers = site.set_colour("red")
        cluster.node(cluster.leader()).kill()
        assert site.set_colour("blue") == workers


def test_new_workers_take_over_at_a_reload(site):
    with site.counting("/visit"), site.counting("/invoice"):
        old = site.set_colour("red")
        site.master.process.send_signal(signal.SIGHUP)
        wait_for(lambda: not any(Path(f"/proc/{pid}").exists() for pid in old), "the old workers have ended")
        assert {colour for _, colour in site.burst("/colour")} == {"red"}
        site.set_colour("blue")
