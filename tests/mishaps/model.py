"""The load, and the model of what the cluster must hold. Each write makes a new key."""

import itertools
import threading
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress

from meteora.client import Client
from meteora.errors import MeteoraError, NotApplied
from tests.mishaps.hosts import PATIENCE_SECONDS
from tests.polling import wait_until

PREFIX = "app/"
LOGIN = {"username": "app", "password": "password of app"}

PAUSE_SECONDS, PAUSE_AFTER_ERROR_SECONDS = 0.1, 0.3


def value_of(key: str) -> bytes:
    return key.encode() * 20


class Model:
    """The writes that a cluster must have, and those that it must not have."""

    def __init__(self) -> None:
        self.acknowledged: list[str] = []
        self.refused: list[str] = []
        self.wrong: list[str] = []
        """Answers that no single cluster could have given."""
        self.may_lose = False
        """Whether new writes may be lost: the manual says so of old copies of a majority."""

    def check(self, client: Client, name: str) -> None:
        """Fail unless a node has all acknowledged writes, and no refused one."""
        assert not self.wrong, f"two clusters serve, or a write is lost: {self.wrong[:5]}"
        acknowledged, refused = list(self.acknowledged), list(self.refused)
        found = {entry.key: entry.value for entry in client.entries(PREFIX)}
        _assert_none([key for key in acknowledged if found.get(key) != value_of(key)], f"{name} has lost acknowledged")
        _assert_none(found.keys() & refused, f"{name} has refused")


def _assert_none(keys: Collection[str], complaint: str) -> None:
    assert not keys, f"{complaint} writes, {len(keys)} in all: {sorted(keys)[:5]}"


class Load:
    """A writer for each node. It uses only that node, and trusts any cluster that answers there."""

    def __init__(self, model: Model, endpoints: Sequence[str]) -> None:
        self._model = model
        self._writes = dict.fromkeys(endpoints, 0)
        self._is_over = threading.Event()
        self._threads = [threading.Thread(target=self._write_on, args=[each], daemon=True) for each in endpoints]

    def start(self) -> None:
        for thread in self._threads:
            thread.start()

    def stop(self) -> None:
        self._is_over.set()
        for thread in filter(threading.Thread.is_alive, self._threads):
            thread.join()

    def wait_for_writes(self, count: int) -> None:
        """Wait until any nodes have acknowledged so many more writes."""
        goal = sum(self._writes.values()) + count
        wait_until(lambda: sum(self._writes.values()) >= goal, f"{count} more writes", PATIENCE_SECONDS)

    def writes_at_each_node(self) -> Callable[[], bool]:
        """Return the condition that each node has acknowledged a write that began after this call."""
        goals = {endpoint: writes + 2 for endpoint, writes in self._writes.items()}
        return lambda: all(self._writes[each] >= goal for each, goal in goals.items())

    def wait_for_each_node(self) -> None:
        wait_until(self.writes_at_each_node(), "each node takes writes", PATIENCE_SECONDS)

    def _write_on(self, endpoint: str) -> None:
        keys = (f"{PREFIX}{endpoint}/{number}" for number in itertools.count())
        while not self._is_over.wait(PAUSE_AFTER_ERROR_SECONDS):
            with suppress(MeteoraError), Client(endpoint, timeout_seconds=2.0, **LOGIN) as client:
                while not self._is_over.wait(PAUSE_SECONDS):
                    self._read_latest(client, endpoint)
                    self._write(client, next(keys))
                    self._writes[endpoint] += 1

    def _read_latest(self, client: Client, endpoint: str) -> None:
        """Read the latest write of any writer. A second cluster would lack it."""
        for key in self._model.acknowledged[-1:]:
            if client.get(key) != value_of(key):
                self._model.wrong.append(f"{endpoint} lacks {key}")

    def _write(self, client: Client, key: str) -> None:
        could_be_lost = self._model.may_lose
        try:
            client.put(key, value_of(key))
        except NotApplied:
            self._model.refused.append(key)
            raise
        if not could_be_lost and not self._model.may_lose:
            self._model.acknowledged.append(key)
