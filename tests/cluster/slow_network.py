"""`make slow-network`: etcd and Meteora under the same loads, on hosts whose uplinks are slow.

Each member has a network namespace. The clients' requests are not limited. Wherever etcd has no failed write and no
election, Meteora must have none, and must reach `MIN_RATIO` of etcd's throughput.
"""

import sys
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from random import Random
from typing import NamedTuple

import grpc
import pytest

from meteora.embedded.process import Process, neutral_environment
from meteora.pb.etcd import rpc_pb2 as pb
from tests.cluster.namespaces import Hosts
from tests.cluster.swapping import WAIT_SECONDS, Member
from tests.etcd.real_etcd import program
from tests.polling import wait_until

MIN_RATIO = 0.8
STEADY_SECONDS = 15
VALUE_BYTES = 100 << 10


class Result(NamedTuple):
    """The outcome of one load on one store."""

    mebibytes_per_second: float
    failed: int
    elections: int
    copies: float
    """Bytes on the network for each useful byte."""

    def __str__(self) -> str:
        return "{:5.2f} MiB/s, {} failed, {} elections, {:.1f} copies".format(*self)


class Site:
    """Three running members of one store, and a spare host."""

    def __init__(self, command: Sequence[str], folder: Path, megabits: int, stack: ExitStack) -> None:
        self.megabits = megabits
        self._command, self._stack = command, stack
        self._hosts = stack.enter_context(Hosts(4))
        folder.mkdir()
        *self._members, self.spare = (self._member(folder, number) for number in self._hosts.numbers)
        for member in self._members:
            self._start(member, "new")
        wait_until(lambda: [*self._members[0].listed().values()] == [False] * 3, "all vote", WAIT_SECONDS)
        for member in self._members:
            member.put(b"ready")
        self.leader, *self.followers = sorted(self._members, key=_follows)
        self._outcomes: list[bool] = []

    def _member(self, folder: Path, number: int) -> Member:
        member, host = Member(folder, str(number), lambda: 0), self._hosts.address(number)
        member.address, member.peer_url = f"{host}:2379", f"http://{host}:2380"
        return member

    def _start(self, member: Member, state: str) -> None:
        flags = [*member.arguments(self._members), f"--initial-cluster-state={state}"]
        command = [*self._hosts.wrapper(int(member.name)), *self._command, *flags]
        member.process = Process(command, member.directory.with_suffix(".log"), neutral_environment()).start()
        self._stack.callback(member.process.kill)

    def put(self, member: Member, number: int, size_bytes: int) -> int:
        """Put an incompressible value, without a retry. Return the bytes written."""
        try:
            member.call("KV.Put", pb.PutRequest(key=b"%d" % number, value=Random(number).randbytes(size_bytes)))
        except grpc.RpcError:
            size_bytes = 0
        self._outcomes.append(bool(size_bytes))
        return size_bytes

    def start_spare(self) -> None:
        self._members.append(self.spare)
        self._start(self.spare, "existing")

    def measure(self, load: Callable[[], int]) -> Result:
        """Slow down the network, and run a load that returns its useful bytes."""
        self._hosts.limit(self.megabits)
        term, sent_bytes, began = self._term(), self._hosts.sent_bytes(), time.monotonic()
        useful_bytes = load()
        rate = useful_bytes / (time.monotonic() - began) / 2**20
        copies = (self._hosts.sent_bytes() - sent_bytes) / max(useful_bytes, 1)
        return Result(rate, self._outcomes.count(False), self._term() - term, copies)

    def _term(self) -> int:
        return max(_status(member).raftTerm for member in self._members)


def _status(member: Member) -> pb.StatusResponse:
    return member.insist("Maintenance.Status", pb.StatusRequest())


def _follows(member: Member) -> bool:
    status = _status(member)
    return status.leader != status.header.member_id


def write(site: Site, *, place: str, writers: int, size_bytes: int, seconds: float) -> Result:
    """Let each writer put one value after another; with 0 seconds, only one."""
    members = [site.leader] if place == "leader" else site.followers

    def writer(number: int) -> int:
        put = partial(site.put, members[number % len(members)], number, size_bytes)
        until, written = time.monotonic() + seconds, put()
        while time.monotonic() < until:
            written += put()
        return written

    with ThreadPoolExecutor(writers) as pool:
        return site.measure(lambda: sum(pool.map(writer, range(writers))))


def join(site: Site) -> Result:
    """Add a member that needs 20 seconds of the link, while small puts continue."""
    count = 20 * site.megabits * 125_000 >> 20
    stored_bytes = sum(site.put(site.leader, number, 1 << 20) for number in range(count))
    site.leader.insist("Cluster.MemberAdd", pb.MemberAddRequest(peerURLs=[site.spare.peer_url]))

    def catch_up() -> int:
        site.start_spare()
        with ThreadPoolExecutor(1) as pool:
            served = pool.submit(site.spare.insist, "KV.Range", pb.RangeRequest(key=b"ready"))
            while not served.done():
                site.put(site.leader, count, 100)
                time.sleep(0.1)
        assert served.result().count
        return stored_bytes

    return site.measure(catch_up)


@pytest.fixture(params=[100, 16], ids="{}Mbit".format)
def megabits(request: pytest.FixtureRequest) -> int:
    return request.param


@pytest.fixture
def compare(request: pytest.FixtureRequest, tmp_path: Path, megabits: int) -> Callable:
    def run(load: Callable[[Site], Result], name: str, *command: str) -> Result:
        with ExitStack() as stack:
            return load(Site(command, tmp_path / name, megabits, stack))

    def compare(load: Callable[[Site], Result]) -> None:
        etcd = run(load, "etcd", program("etcd"))
        ours = run(load, "meteora", sys.executable, "-m", "meteora", "etcd")
        print(f"\n{request.node.name}\n  etcd    {etcd}\n  Meteora {ours}")  # noqa: T201  the report
        if not (etcd.failed or etcd.elections):
            assert (ours.failed, ours.elections) == (0, 0)
            assert ours.mebibytes_per_second >= MIN_RATIO * etcd.mebibytes_per_second

    return compare


@pytest.mark.parametrize("place", ["leader", "followers"])
def test_steady_load(compare: Callable, megabits: int, place: str) -> None:
    """A put takes about two seconds."""
    compare(partial(write, place=place, writers=megabits, size_bytes=VALUE_BYTES, seconds=STEADY_SECONDS))


@pytest.mark.parametrize("size_bytes", [VALUE_BYTES, 1 << 20], ids=["100KiB", "1MiB"])
@pytest.mark.parametrize("place", ["leader", "followers"])
def test_burst(compare: Callable, megabits: int, place: str, size_bytes: int) -> None:
    """3 MiB for each 16 Mbit/s."""
    writers = (3 << 20) * megabits // 16 // size_bytes
    compare(partial(write, place=place, writers=writers, size_bytes=size_bytes, seconds=0))


def test_join(compare: Callable) -> None:
    compare(join)
