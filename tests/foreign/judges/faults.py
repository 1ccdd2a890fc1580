"""Three nodes on hosts of their own, their faults, and their committed log."""

import re
import shutil
import signal
import time
from collections.abc import Callable
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from random import Random

from meteora.client import Client
from meteora.raft.entry import Entry
from meteora.storage.stopped_log import StoppedLog
from tests.cluster.namespaces import RAFT_PORT, ClusterOnHosts, Hosts
from tests.polling import wait_until

PATIENCE_SECONDS = 60.0

SOME_ENTRIES = 100
"""Entries that the clients add during a fault that leaves a majority, and after each fault."""

KEPT_ENTRIES = "--snapshot-catchup-entries"


class JudgedCluster(ClusterOnHosts):
    """The nodes keep their logs except in `fall_behind`, and each stop of a node saves its committed entries."""

    def __init__(self, hosts: Hosts, folder: Path, seed: int, *options: str) -> None:
        super().__init__(hosts, folder, KEPT_ENTRIES, "1000000", *options)
        self.random = Random(seed)
        self._committed: dict[int, Entry] = {}

    def others(self, number: int) -> list[int]:
        return [each for each in self.nodes if each != number]

    def follower(self) -> int:
        return self.random.choice(self.others(self.leader()))

    def applied_index(self, number: int) -> int:
        return int(self.status(number).get("appliedIndex", 0))

    def first_index(self, number: int) -> int:
        if not self.status(number):
            return 0
        with closing(HTTPConnection(self.endpoint(number), timeout=PATIENCE_SECONDS)) as connection:
            connection.request("GET", "/metrics")
            return int(re.search(rb"(?m)^meteora_raft_first_index (\d+)", connection.getresponse().read())[1])

    def wait_for_writes(self, *numbers: int, entries: int = SOME_ENTRIES) -> None:
        """Wait until these nodes have applied more entries than any of them has now."""
        wait_until(lambda: all(map(self.status, numbers)), f"{numbers} answer", PATIENCE_SECONDS)
        goal = max(map(self.applied_index, numbers)) + entries
        wait_until(lambda: min(map(self.applied_index, numbers)) >= goal, f"writes on {numbers}", PATIENCE_SECONDS)

    def stop(self, *numbers: int, by: signal.Signals = signal.SIGKILL) -> None:
        applied = {number: self.applied_index(number) for number in numbers}
        for number in numbers:
            self.nodes[number].process.send_signal(by)
        for number in numbers:
            self.nodes[number].wait()
            self.save_log(number, applied[number])

    def save_log(self, number: int, committed_index: int) -> None:
        with closing(StoppedLog(self.nodes[number].data_directory / "raft")) as log:
            self._committed |= {entry.index: entry for entry in log.entries() if entry.index <= committed_index}

    def start_empty(self, number: int, *options: str) -> None:
        node = self.nodes[number]
        shutil.rmtree(node.data_directory)
        node.arguments += ["-p", f"{self.hosts.address(self.others(number)[0])}:{RAFT_PORT}", *options]
        node.start()

    def recover(self) -> None:
        """End all faults, and wait until three voters take writes."""
        self.hosts.heal()
        for node in self.nodes.values():
            if not node.is_running:
                node.start()
        self.wait_for_writes(*self.nodes)
        wait_until(self._all_vote, "all nodes vote", PATIENCE_SECONDS)

    def whole_log(self) -> list[Entry]:
        """Kill all nodes once they have applied the same, and return all that was ever committed."""
        wait_until(self.have_converged, "all have applied the same", PATIENCE_SECONDS)
        self.stop(*self.nodes)
        return [self._committed[index] for index in range(1, max(self._committed) + 1)]


def kill(cluster: JudgedCluster, number: int) -> None:
    cluster.stop(number)
    cluster.wait_for_writes(*cluster.others(number))


def stop(cluster: JudgedCluster, number: int) -> None:
    cluster.stop(number, by=signal.SIGTERM)


def kill_all(cluster: JudgedCluster, number: int) -> None:
    cluster.stop(*cluster.nodes)


def pause(cluster: JudgedCluster, number: int) -> None:
    cluster.nodes[number].process.send_signal(signal.SIGSTOP)
    cluster.wait_for_writes(*cluster.others(number))
    cluster.nodes[number].process.send_signal(signal.SIGCONT)


def isolate(cluster: JudgedCluster, number: int) -> None:
    """Clients still reach the node."""
    cluster.hosts.split({number}, cluster.others(number))
    cluster.wait_for_writes(*cluster.others(number))


def cut_one_way(cluster: JudgedCluster, number: int) -> None:
    for other in cluster.others(number):
        cluster.hosts.cut(*cluster.random.sample([number, other], 2))
    time.sleep(cluster.random.uniform(0.5, 3.0))  # How long is what is random; nothing waits for it.


def fall_behind(cluster: JudgedCluster, number: int) -> None:
    """The others cut their logs, so that the node needs a snapshot. They commit nothing meanwhile."""
    kill(cluster, number)
    others = cluster.others(number)
    cut_index = min(map(cluster.applied_index, others)) - SOME_ENTRIES // 2
    cluster.hosts.split(others[:1], others[1:])
    cluster.stop(*others, by=signal.SIGTERM)
    for other in others:
        node = cluster.nodes[other]
        node.arguments += [KEPT_ENTRIES, str(SOME_ENTRIES // 2)]
        node.start()
        del node.arguments[-2:]
    wait_until(lambda: min(map(cluster.first_index, others)) > cut_index, "the logs are cut", PATIENCE_SECONDS)
    cluster.stop(*others)
    cluster.recover()
    assert "installed a snapshot" in cluster.nodes[number].output_since_start


def remove_and_add(cluster: JudgedCluster, number: int) -> None:
    applied_index = cluster.applied_index(number)
    with Client(cluster.endpoints) as client:
        assert client.leave(number)
    cluster.nodes[number].wait()
    cluster.save_log(number, applied_index)
    cluster.start_empty(number)


def lose_disk(cluster: JudgedCluster, number: int) -> None:
    cluster.stop(number)
    cluster.start_empty(number, "--auto-replace")


Fault = Callable[[JudgedCluster, int], None]

FAULTS: tuple[tuple[Fault, str], ...] = (
    *((fault, role) for fault in (kill, pause, isolate) for role in ("leader", "follower")),
    *((fault, "leader") for fault in (stop, kill_all, cut_one_way)),
    *((fault, "any") for fault in (fall_behind, remove_and_add, lose_disk)),
)
"""Each with the role of the node that it hits."""


def make_all_faults(cluster: JudgedCluster) -> None:
    for fault, role in cluster.random.sample(FAULTS, len(FAULTS)):
        hits_leader = role == "leader" or (role == "any" and cluster.random.random() < 0.5)
        number = cluster.leader() if hits_leader else cluster.follower()
        print(time.strftime("%X"), fault.__name__, "leader" if hits_leader else "follower", number)
        fault(cluster, number)
        cluster.recover()
