"""A cluster with two archivers. Its archive must have the states that a client has seen, also the lost ones."""

import json
import re
import threading
import time
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from random import Random
from typing import NamedTuple, Self

from meteora.client import Client
from meteora.client.core.etcd_methods import RANGE
from meteora.errors import MeteoraError
from meteora.pb.etcd import rpc_pb2
from tests.cluster.forks import ForkedCommand
from tests.mishaps.cluster import ROOT_PASSWORD, Cluster
from tests.mishaps.hosts import FOLDER, PATIENCE_SECONDS
from tests.polling import wait_until

ARCHIVE = FOLDER / "archive"

PAUSE_SECONDS = 0.3
"""Between two sightings."""

LATE_SIGHTINGS = 20
"""A time may select a revision that is so many sightings old: a revision gets its time only while a leader runs."""

SAMPLES = 8
"""Moments of each span at the end of a run."""


class Sighting(NamedTuple):
    """All keys at a revision. The read began after `seconds`, so no later revision existed then."""

    seconds: float
    cluster_id: int
    revision: int
    digest: int


class Span(NamedTuple):
    """The sightings among the moments that one row of `--list` offers."""

    location: Path
    sightings: list[Sighting]


class ArchivedCluster(Cluster):
    """After each mishap, one of the archivers may be killed and started again."""

    def __init__(self, logs: Path, seed: int, **setup: bool) -> None:
        super().__init__(logs, **setup)
        self._logs, self._chance = logs, Random(seed)
        self._archivers: dict[int, ForkedCommand] = {}
        self._sightings: list[Sighting] = []
        self._is_over = threading.Event()
        self._observer = threading.Thread(target=self._observe, args=[Random(seed)], daemon=True)
        self._had_wrong_clock = False
        self._moments = self._refused_times = 0

    def __enter__(self) -> Self:
        super().__enter__()
        self._observer.start()
        for number in (1, 2):
            self._start_archiver(number)
        self._check_present()
        return self

    def __exit__(self, *error: object) -> None:
        self._is_over.set()
        for each in self._archivers.values():
            each.kill()
        super().__exit__(*error)

    def _start_archiver(self, number: int) -> None:
        log = self._logs / f"archiver{number}.log"
        login = {"METEORA_USER": "root", "METEORA_PASSWORD": ROOT_PASSWORD}
        arguments = ["archive", str(ARCHIVE), "-a", ",".join(self.endpoints)]
        self._archivers[number] = ForkedCommand(arguments, log, log, login)
        self._archivers[number].start()

    def _observe(self, chance: Random) -> None:
        """Read all keys again and again. The load only adds keys, so also change and delete some."""
        login = {"username": "root", "password": ROOT_PASSWORD}
        while not self._is_over.wait(PAUSE_SECONDS):
            with suppress(MeteoraError), Client(self.endpoints, timeout_seconds=5.0, **login) as client:
                while not self._is_over.wait(PAUSE_SECONDS):
                    client.put(f"changing/{chance.randrange(8)}", str(chance.random()))
                    client.delete(f"changing/{chance.randrange(16)}")
                    before = client._calls.ask(RANGE, rpc_pb2.RangeRequest(key=b"none")).header
                    seconds = time.time()
                    found = client._calls.ask(RANGE, rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0"))
                    if found.header.raft_term != before.raft_term or found.header.revision < before.revision:
                        continue  # The read may have outlasted a rollback, and then has another history than its time.
                    digest = hash(tuple((each.key.decode(), each.value.decode()) for each in found.kvs))
                    self._sightings.append(Sighting(seconds, found.header.cluster_id, found.header.revision, digest))

    def check(self) -> None:
        super().check()
        self._had_wrong_clock |= any(re.search(r" by -?\d+ s$", step) for step in self.steps)
        self._check_present()
        if self._chance.random() < 0.3:
            self._archivers[number := self._chance.choice((1, 2))].kill()
            self._start_archiver(number)

    def _check_present(self) -> None:
        """Fail unless the archive comes to offer a moment after this call, and has it right."""
        began = time.time()

        def present() -> list[Span]:
            assert all(each.is_alive() for each in self._archivers.values()), "an archiver has ended"
            time.sleep(1.0)  # Each listing is a process.
            return [each for each in self._spans() if each.sightings[-1].seconds > began]

        wait_until(present, "the archive has the present", PATIENCE_SECONDS)
        (span,) = present()
        self._compare(span, len(span.sightings) - 1)

    def stop_and_verify(self) -> None:
        verified = self.command("archive", ARCHIVE, "--verify")
        assert verified.returncode == 0, verified.stdout + verified.stderr
        super().stop_and_verify()
        for span in (spans := self._spans()):
            numbers = range(len(span.sightings))
            for number in {0, numbers[-1], *self._chance.choices(numbers, k=SAMPLES)}:
                self._compare(span, number)
        print(f"{self._moments} moments of {len(spans)} spans are right; {self._refused_times} times were refused")

    def _spans(self) -> list[Span]:
        spans, cluster_id, location = [], 0, ARCHIVE
        for row in self.command("archive", ARCHIVE, "--list").stdout.splitlines():
            if found := re.match(r"cluster (\w+)", row):
                cluster_id = int(found[1], 16)
            elif found := re.match(r"  timeline ([\w-]+)", row):
                location = ARCHIVE / found[1]
            elif found := re.match(r"  from revision (\d+) at (\S+) to revision (\d+) at (\S+)", row):
                # Two histories of one cluster have the same revisions, so only the time tells them apart.
                begin, end = (datetime.fromisoformat(each).timestamp() for each in found.group(2, 4))
                seen = [each for each in self._sightings if each.cluster_id == cluster_id]
                seen = [each for each in seen if int(found[1]) <= each.revision <= int(found[3])]
                spans.append(Span(location, [each for each in seen if begin <= each.seconds <= end]))
        return [each for each in spans if each.sightings]

    def _compare(self, span: Span, number: int) -> None:
        """Read the moment of a sighting by its revision, and by its time."""
        seen, export = span.sightings[number], ("export", "--from-archive", span.location)
        read = self.command(*export, "--revision", seen.revision)
        pairs = tuple((each["key"], each["value"]) for each in map(json.loads, read.stdout.splitlines()))
        assert hash(pairs) == seen.digest, f"{span.location} differs from {seen}: {read.stderr}"
        self._moments += 1
        if number < LATE_SIGHTINGS:
            return
        read = self.command(*export, "--at", datetime.fromtimestamp(seen.seconds, UTC).isoformat())
        if self._had_wrong_clock and "a clock was wrong" in read.stderr:
            self._refused_times += 1
            return
        found, earliest = re.search(r"as of revision (\d+)", read.stderr), span.sightings[number - LATE_SIGHTINGS]
        assert found, read.stderr
        assert earliest.revision <= int(found[1]) <= seen.revision, f"the time of {seen}: {read.stderr}"
