"""The checks pass at small sizes, can fail, and leave nothing behind."""

import os
import signal
import sys
import time
from contextlib import suppress
from pathlib import Path

import pytest

from meteora.embedded.process import Process, stop_all
from meteora.pb.etcd import rpc_pb2 as pb
from tests.cluster.processes import ROOT, ClusterProcesses
from tests.cluster.swapping import Member
from tests.etcd.real_etcd import program
from tests.polling import wait_until
from tests.scale import growth, instructions, round_trip, stopped_clock
from tests.scale.data import LEASES, PAGE_KEYS, Data
from tests.scale.run import CheckFailed, Step, new_run

WAIT_SECONDS = 280.0


@pytest.fixture
def start(tmp_path):
    """A function that starts a check. No file and no process of it may remain."""
    folder, started = tmp_path / "runs", []

    def start_check(*arguments: str, **variables: str) -> Process:
        command = [sys.executable, "-m", "tests.scale", *arguments, f"--folder={folder}"]
        started.append(Process(command, tmp_path / "log", os.environ | variables, cwd=ROOT).start())
        return started[-1]

    yield start_check
    stop_all(started)
    assert list(folder.iterdir()) == []
    for path in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            assert bytes(folder) not in (path / "cmdline").read_bytes()


def test_small_store_passes_all_steps(start):
    check = start("growth", "--small-gb=0.001", "--large-gb=0.002")
    assert check.wait(WAIT_SECONDS) == 0, check.output
    assert "| restore | " in check.output


def test_growing_memory_fails(tmp_path):
    steps = []
    for mib in (1, 100):
        with new_run(tmp_path) as run, run.step("fill"):
            program = f"import signal; b'x' * ({mib} << 20); print('freed', flush=True); signal.pause()"
            run.start("server", [sys.executable, "-c", program])
            run.wait_until(lambda: run.servers[0].output, "the peak is over")
        steps.append(run.steps)
    with pytest.raises(CheckFailed, match=r"grew .* fill"):
        growth.require_flat_memory(*steps)


def test_memory_may_grow_by_the_indexes_only():
    added_bytes = 10_000 << 20
    growth.require_flat_memory({"fill": Step(1, 100)}, {"fill": Step(1, 249)}, added_bytes)
    with pytest.raises(CheckFailed, match="100 MiB for indexes"):
        growth.require_flat_memory({"fill": Step(1, 100)}, {"fill": Step(1, 251)}, added_bytes)


def test_missed_peak_of_a_short_command_passes():
    growth.require_flat_memory({"verify": Step(0.4, 28)}, {"verify": Step(0.6, 45)})


def test_growing_time_passes():
    growth.require_flat_memory({"fill": Step(1, 180)}, {"fill": Step(1000, 200)})


@pytest.fixture
def has_etcd():
    program("etcdutl")


@pytest.mark.usefixtures("has_etcd")
def test_small_store_goes_to_etcd_and_back(start):
    check = start("round-trip", "--gb=0.003")
    assert check.wait(WAIT_SECONDS) == 0, check.output
    assert "version: etcd 3." in check.output


@pytest.mark.usefixtures("has_etcd")
def test_round_trip_fails_if_etcd_loses_a_lease(tmp_path, monkeypatch):
    start_etcd = Member.start_etcd

    def start_and_revoke(member, *arguments):
        start_etcd(member, *arguments)
        member.insist("Lease.LeaseRevoke", pb.LeaseRevokeRequest(ID=1))

    monkeypatch.setattr(Member, "start_etcd", start_and_revoke)
    with pytest.raises(CheckFailed, match="are missing"):
        round_trip.check(tmp_path, 1_000_000, member_count=1, seed=1)


DAMAGES = {
    "lost key": lambda last: ("KV.DeleteRange", pb.DeleteRangeRequest(key=last.key)),
    "first key added": lambda last: ("KV.Put", pb.PutRequest(key=b"\0")),
    "last key added": lambda last: ("KV.Put", pb.PutRequest(key=b"\xff")),
    "other revision": lambda last: ("KV.Put", pb.PutRequest(key=last.key, value=last.value)),
    "lease added": lambda last: ("Lease.LeaseGrant", pb.LeaseGrantRequest(ID=LEASES + 1, TTL=600)),
}


@pytest.mark.parametrize("damage", DAMAGES)
def test_comparison_finds_damage(tmp_path, damage):
    with new_run(tmp_path) as run:
        member, data = Member(run.folder, "a", run.free_port), Data(run, seed=1)
        member.start_meteora()
        run.servers.append(member.process)
        data.fill(member.address, 2_000_000)
        data.verify(member.address)
        _, pairs = member.data()
        assert len(pairs) > PAGE_KEYS
        member.call(*DAMAGES[damage](pairs[-1]))
        with pytest.raises(CheckFailed, match="are missing"):
            data.verify(member.address)


def test_scale_fails_if_only_values_differ(tmp_path, monkeypatch):
    put = Data._put

    def put_reversed(data, request, pair):
        put(data, request, pair)
        request.success[-1].request_put.value = pair.value[::-1]

    monkeypatch.setattr(Data, "_put", put_reversed)
    with pytest.raises(CheckFailed, match="changed"):
        growth.check(tmp_path, 1, 2, seed=1)


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_stopped_check_cleans_up(start, number):
    check = start("growth", "--small-gb=0.001", "--large-gb=0.002")
    wait_until(lambda: "fill" in check.output or not check.is_running, "a node has data", WAIT_SECONDS)
    assert check.stop(number, WAIT_SECONDS) == 128 + number


@pytest.mark.parametrize(
    ("arguments", "variables", "advice"),
    [
        (["growth", "--large-gb=1000000"], {}, "another disk with --folder"),
        (["round-trip"], {"ETCD": "missing/etcd"}, "make etcd"),
        (["instructions"], {"PATH": ""}, "apt-get install valgrind"),
    ],
)
def test_check_that_cannot_run_fails_with_advice(start, arguments, variables, advice):
    check = start(*arguments, **variables)
    assert check.wait(WAIT_SECONDS) == 1
    assert advice in check.output


def test_node_with_a_stopped_clock_puts_and_never_ticks(tmp_path):
    with new_run(tmp_path) as run:
        cluster = ClusterProcesses(run.folder, [run.free_port(), run.free_port()])
        node = run.start("node", stopped_clock.node_command(run.folder / "clock", cluster.node(1).arguments)).process
        data = Data(run, seed=1)
        data.wait_until_served(cluster.endpoints[0])
        stopped_clock.stop(run.folder / "clock")
        data.fill(cluster.endpoints[0], 1)

        def sleeps_through_ticks() -> bool:
            status = Path(f"/proc/{node.pid}/status")
            before = status.read_text().partition("voluntary_ctxt_switches")[2]
            time.sleep(0.2 * stopped_clock.SLOWDOWN)
            return status.read_text().endswith(before)

        wait_until(sleeps_through_ticks, "the node sleeps through two ticks", WAIT_SECONDS)


def test_median_round_must_keep_the_budget():
    rounds = [(4, 2, 2), (6, 2, 2), (60, 2, 2)]
    instructions.judge(rounds, budget=10)
    with pytest.raises(CheckFailed, match="exceeds its budget by 1 "):
        instructions.judge(rounds, budget=9)
