"""The mishaps. Each gets a whole cluster and one of its hosts, and leaves the repair to `advice.bring_back`.

To add one, write a function and name it in `KINDS`. New advice in a node's last line needs a row in `advice.CURES`.
"""

import itertools
import signal
import time
from random import Random

import pytest

from meteora.client import Client
from tests.cluster.processes import NodeProcess
from tests.mishaps.advice import recover_newest
from tests.mishaps.cluster import Cluster
from tests.mishaps.hosts import PATIENCE_SECONDS, Host, remove, unharmed
from tests.mishaps.model import LOGIN
from tests.polling import wait_until

OTHER_PORTS = 100
"""Added to a member's ports for a second process."""

AS_ROOT = ("env",)


def _stop_somehow(cluster: Cluster, host: Host, chance: Random) -> None:
    number = chance.choice((signal.SIGTERM, signal.SIGKILL))
    cluster.note(f"{number.name} to {host}")
    host.stop(number)


def _serves(process: NodeProcess) -> bool:
    """Start a process, and return whether it comes to serve. Otherwise it has stopped."""
    process.start()
    wait_until(
        lambda: "serving" in process.output_since_start or not process.is_running,
        "a process serves or stops",
        PATIENCE_SECONDS,
    )
    return "serving" in process.output_since_start


def _assert_refused(process: NodeProcess, reason: str) -> None:
    assert not _serves(process), f"a process serves that must stop with {reason!r}"
    assert process.wait() == 1, process.output_since_start
    assert reason in process.output_since_start, process.output_since_start


def mount_late(cluster: Cluster, host: Host, chance: Random) -> None:
    """A node starts before its volume is mounted. The operator mounts it, and restarts the node."""
    host.stop()
    host.unmount()
    with unharmed(host.volume):
        if _serves(host.node):
            cluster.note(f"{host} serves beneath its volume")
            cluster.load.wait_for_each_node()
        host.mount(host.volume)
        time.sleep(chance.choice((0.0, 1.0)))
        host.stop()
    host.unmount()
    remove(host.data)
    host.mount(host.volume)
    host.node.start()


def unmount(cluster: Cluster, host: Host, chance: Random) -> None:
    """The volume of a running node is unmounted."""
    host.unmount()
    host.node.wait(PATIENCE_SECONDS)
    assert not list(host.mount_point.iterdir()), f"{host} has written beneath its volume"


def move(cluster: Cluster, host: Host, chance: Random) -> None:
    """The directory of a running node is renamed, or moved to another disk."""
    if chance.random() < 0.5:
        host.latest = host.data.rename(host.data.with_name("moved"))
    else:
        # The node writes on during the copy, so the copy can be old.
        cluster.note("to another disk")
        host.latest = host.snapshot()
        remove(host.data)
    host.node.wait(PATIENCE_SECONDS)


def copy(cluster: Cluster, host: Host, chance: Random) -> None:
    """A copy is started beside its member. The operator then opens it as the manual says."""
    directory = host.snapshot()
    _assert_refused(host.twin(directory, OTHER_PORTS), f"is a copy of the directory of {host}")
    recovered = cluster.command("recover", "--force-new-cluster", "--yes", "-d", directory)
    assert recovered.returncode == 0, recovered.stderr
    alone = host.process("copy", "-d", str(directory), port_offset=OTHER_PORTS)
    assert _serves(alone), alone.output_since_start
    with Client(f"127.0.0.1:{5000 + host.number + OTHER_PORTS}", timeout_seconds=PATIENCE_SECONDS, **LOGIN) as client:
        key = cluster.model.acknowledged[0]
        assert client.get(key), "the copy lacks an old write"
        # The cluster must keep the key.
        client.delete(key)
    alone.kill()


def roll_back_one(cluster: Cluster, host: Host, chance: Random) -> None:
    """A member's volume returns to a snapshot. The operator may still have its latest directory."""
    old = host.snapshot()
    cluster.load.wait_for_each_node()
    _stop_somehow(cluster, host, chance)
    if chance.random() < 0.5:
        host.latest = host.data.rename(host.data.with_name("latest"))
    host.put_in_place(old)
    host.node.start()


def roll_back_all(cluster: Cluster, host: Host, chance: Random) -> None:
    """All volumes return from one backup run, which has copied them one after another."""
    cluster.model.may_lose = cluster.has_old_majority = True
    copies = {}
    for each in chance.sample(cluster.hosts, len(cluster.hosts)):
        copies[each] = each.snapshot()
        cluster.load.wait_for_writes(chance.choice((0, 3, 30)))
    for each in cluster.hosts:
        each.node.kill()
    for each, old in copies.items():
        each.put_in_place(old)
    if chance.random() < 0.25:
        cluster.note("before any start")
        recover_newest(cluster)
        return
    for each in chance.sample(cluster.hosts, len(cluster.hosts)):
        each.node.start()
        time.sleep(chance.choice((0.0, 0.0, 2.0)))


def wipe(cluster: Cluster, host: Host, chance: Random) -> None:
    """The directory of a running or stopped node is deleted."""
    if chance.random() < 0.5:
        remove(host.data)
        host.node.wait(PATIENCE_SECONDS)
    else:
        _stop_somehow(cluster, host, chance)
        remove(host.data)
        host.node.start()


def run_as_root(cluster: Cluster, host: Host, chance: Random) -> None:
    """Root runs a command, or the node itself, in the directory of the service."""
    command = chance.choice(("start", "start", "verify", "recover --force-new-cluster"))
    cluster.note(command)
    if command != "start":
        assert "in use" in cluster.command(*command.split(), "-d", host.data).stderr
    _stop_somehow(cluster, host, chance)
    if command == "start":
        roots = host.twin(host.data, user=AS_ROOT)
        assert _serves(roots), roots.output_since_start
        cluster.load.wait_for_each_node()
        roots.stop(chance.choice((signal.SIGTERM, signal.SIGKILL)), PATIENCE_SECONDS)
    else:
        done = cluster.command(*command.split(), "-d", host.data)
        assert done.returncode == 0 if command == "verify" else "log ends at entry" in done.stdout, done
    host.node.start()


def start_twice(cluster: Cluster, host: Host, chance: Random) -> None:
    """A second process starts on a running node's directory, with the same ports or with others."""
    _assert_refused(host.twin(host.data, chance.choice((0, OTHER_PORTS))), "in use")


def exchange(cluster: Cluster, host: Host, chance: Random) -> None:
    """Two members get each other's volumes, while they run or while they are stopped."""
    other = chance.choice([each for each in cluster.hosts if each is not host])
    pairs = ((host, other), (other, host))
    if chance.random() < 0.5:
        for each, _ in pairs:
            _stop_somehow(cluster, each, chance)
    for each, owner in pairs:
        each.unmount()
        each.mount(owner.volume)
    for each, _ in pairs:
        each.node.wait(PATIENCE_SECONDS)
    with unharmed(host.volume, other.volume):
        for each, owner in pairs:
            _assert_refused(each.node, f"belongs to {owner}, but this is")
    for each, _ in pairs:
        each.unmount()
        each.mount(each.volume)
        each.node.start()


def pause(cluster: Cluster, host: Host, chance: Random) -> None:
    """A node stands still, while the others go on."""
    with host.paused():
        cluster.load.wait_for_writes(chance.choice((3, 20, 60)))


def step_clock(cluster: Cluster, host: Host, chance: Random) -> None:
    """The wall clock of a running node jumps, and is set right later."""
    seconds = chance.choice((-1, 1)) * chance.choice((60, 3600, 400 * 86_400))
    cluster.note(f"{host} by {seconds} s")
    host.stop()
    host.fake_clock()
    assert _serves(host.node), host.node.output_since_start
    if chance.random() < 0.5:
        cluster.command("transfer", "-i", host.number)
    host.set_clock(seconds)
    wait_until(
        lambda: abs(host.status().get("now", 0) - time.time() - seconds) < 30, "the clock has jumped", PATIENCE_SECONDS
    )
    cluster.load.wait_for_writes(30)
    host.set_clock(0)


def fill_disk(cluster: Cluster, host: Host, chance: Random) -> None:
    """Another program takes all space on a volume. The operator frees it once the node stops or warns."""
    filler, seen = host.volume / "filler", len(host.node.output)
    with filler.open("wb", buffering=0) as file, pytest.raises(OSError, match="No space left"):
        file.writelines(itertools.repeat(bytes(1 << 20)))
    wait_until(
        lambda: not host.node.is_running or "puts are refused" in host.node.output[seen:],
        f"{host} reports its full disk",
        PATIENCE_SECONDS,
    )
    if chance.random() < 0.5:
        _stop_somehow(cluster, host, chance)
        _serves(host.node)
    time.sleep(chance.uniform(0.0, 2.0))
    filler.unlink()


KINDS = {
    kind.__name__.replace("_", "-"): kind
    for kind in (
        mount_late,
        unmount,
        move,
        copy,
        roll_back_one,
        roll_back_all,
        wipe,
        run_as_root,
        start_twice,
        exchange,
        pause,
        step_clock,
        fill_disk,
    )
}
