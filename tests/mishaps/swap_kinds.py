"""The mishaps of a swap. Each gets a cluster of etcd, swaps some members, and leaves the rest to `finish_swap`."""

import itertools
import signal
import time
from collections.abc import Callable
from random import Random

import pytest

from tests.mishaps import kinds
from tests.mishaps.hosts import PATIENCE_SECONDS, system, unharmed
from tests.mishaps.model import value_of
from tests.mishaps.swap_advice import finish_swap
from tests.mishaps.swap_cluster import SwapCluster, SwapHost
from tests.polling import wait_until

STEPS = ("found etcd's data", "converting etcd's data", "converted", "created a cluster", "set aside", "serving")
"""Log lines of a swap, in their order."""


def _swap_some(
    cluster: SwapCluster, host: SwapHost, chance: Random, before: Callable[[], object] = lambda: None
) -> None:
    """Swap the host and any others, and return at some step. `before` runs between the host's two programs."""
    some = [host, *chance.sample([each for each in cluster.hosts if each is not host], chance.randrange(3))]
    chance.shuffle(some)
    step = chance.choice(STEPS if len(some) > 1 else STEPS[:1])
    cluster.note(f"{host}, with {len(some)} swapped, at {step!r}")
    for each in some:
        each.stop()
        if each is host:
            before()
        each.run(is_etcd=False)

    def is_at(each: SwapHost, line: str) -> bool:
        output = each.node.output_since_start
        return line in output or "can't join yet" in output or not each.node.is_running

    wait_until(lambda: is_at(host, STEPS[0]) and any(is_at(each, step) for each in some), step, PATIENCE_SECONDS)


def kill(cluster: SwapCluster, host: SwapHost, chance: Random) -> None:
    """A node is killed."""
    _swap_some(cluster, host, chance)
    host.node.kill()
    host.node.start()


def kill_all(cluster: SwapCluster, host: SwapHost, chance: Random) -> None:
    """All nodes and all etcds are killed, and the hosts return with Meteora."""
    _swap_some(cluster, host, chance)
    for each in cluster.hosts:
        each.node.kill()
    for each in cluster.hosts:
        each.run(is_etcd=False)


def etcd_returns(cluster: SwapCluster, host: SwapHost, chance: Random) -> None:
    """The operator gives up on one host, or a package brings etcd back."""
    _swap_some(cluster, host, chance)
    host.stop(chance.choice((signal.SIGTERM, signal.SIGKILL)))
    may_start = "etcd can start" in host.node.output_since_start
    cluster.note("etcd starts" if may_start else "etcd is barred")
    host.run(is_etcd=True)
    if may_start:
        host.node.wait_for_line("serving peer traffic", PATIENCE_SECONDS)
    else:
        assert host.node.wait(PATIENCE_SECONDS) != 0


def revert(cluster: SwapCluster, host: SwapHost, chance: Random) -> None:
    """A volume returns to its snapshot from just before the swap."""
    _swap_some(cluster, host, chance, lambda: system("cp", "-a", host.data, host.folder / "copy"))
    host.node.kill()
    cluster.lost = host
    host.put_in_place(host.folder / "copy")
    host.node.start()


def wipe(cluster: SwapCluster, host: SwapHost, chance: Random) -> None:
    """The directory of a running or stopped node is deleted."""
    _swap_some(cluster, host, chance)
    cluster.lost = host
    kinds.wipe(cluster, host, chance)


def damage(cluster: SwapCluster, host: SwapHost, chance: Random) -> None:
    """A disk has changed a value in etcd's database."""
    database, value = host.data / "member/snap/db", value_of(cluster.model.acknowledged[0])

    def change() -> None:
        assert value in database.read_bytes()
        database.write_bytes(database.read_bytes().replace(value, value.upper()))

    cluster.lost = host
    _swap_some(cluster, host, chance, change)


def mount_late(cluster: SwapCluster, host: SwapHost, chance: Random) -> None:
    """A node starts before its volume is mounted, and may take its member's place."""
    _swap_some(cluster, host, chance, host.unmount)
    with unharmed(host.volume):
        host.mount(host.volume)
        host.stop()
    if "asking to join" in host.node.output_since_start:
        cluster.lost = host
    host.node.start()


def unmount(cluster: SwapCluster, host: SwapHost, chance: Random) -> None:
    """The volume of a running node is unmounted."""
    _swap_some(cluster, host, chance)
    kinds.unmount(cluster, host, chance)


def pause(cluster: SwapCluster, host: SwapHost, chance: Random) -> None:
    """A node stands still, while the operator swaps the others."""
    _swap_some(cluster, host, chance)
    with host.paused():
        cluster.swap_the_rest()
        time.sleep(chance.choice((1.0, 8.0)))


def fill_disk(cluster: SwapCluster, host: SwapHost, chance: Random) -> None:
    """Another program takes all space on a volume, while the operator swaps the others."""
    _swap_some(cluster, host, chance)
    with (host.volume / "filler").open("wb", buffering=0) as file, pytest.raises(OSError, match="No space left"):
        file.writelines(itertools.repeat(bytes(1 << 20)))
    cluster.swap_the_rest()
    time.sleep(chance.choice((1.0, 8.0)))
    (host.volume / "filler").unlink()


def _swap_some_or_all(cluster: SwapCluster, host: SwapHost, chance: Random) -> None:
    _swap_some(cluster, host, chance)
    if chance.random() < 0.5:
        finish_swap(cluster)
        cluster.note("after the swap")


def delete_member(cluster: SwapCluster, host: SwapHost, chance: Random) -> None:
    """A script resets a stopped member: it deletes member/, or all in it."""
    _swap_some_or_all(cluster, host, chance)
    host.stop(chance.choice((signal.SIGTERM, signal.SIGKILL)))
    cluster.lost = host
    system("rm", "-r", *host.data.glob(chance.choice(("member", "member/*"))))
    host.node.start()


def move_member(cluster: SwapCluster, host: SwapHost, chance: Random) -> None:
    """The member/ of a running node is moved away. Once the node has stopped, a link takes its place."""
    _swap_some_or_all(cluster, host, chance)
    moved = (host.data / "member").rename(host.mount_point / "moved")
    host.node.wait(PATIENCE_SECONDS)
    (host.data / "member").symlink_to(moved)
    host.node.start()


def restore_member(cluster: SwapCluster, host: SwapHost, chance: Random) -> None:
    """Only a copy of a stopped node's member/ is left, as when a container with a volume there is replaced."""
    _swap_some_or_all(cluster, host, chance)
    host.stop(chance.choice((signal.SIGTERM, signal.SIGKILL)))
    system("cp", "-a", host.data / "member", host.folder / "copy")
    system("rm", "-r", *host.data.iterdir())
    system("mount", "--mkdir", "--bind", host.folder / "copy", host.data / "member")
    host.node.start()


def roll_back_member(cluster: SwapCluster, host: SwapHost, chance: Random) -> None:
    """After the swap, one member/ returns to an older copy."""
    finish_swap(cluster)
    old = host.snapshot()
    cluster.load.wait_for_each_node()
    host.stop(chance.choice((signal.SIGTERM, signal.SIGKILL)))
    cluster.lost = host
    system("rm", "-r", host.data / "member")
    system("mv", old / "member", host.data)
    host.node.start()


SWAP_KINDS = {
    kind.__name__.replace("_", "-"): kind
    for kind in (
        kill,
        kill_all,
        etcd_returns,
        revert,
        wipe,
        damage,
        mount_late,
        unmount,
        pause,
        fill_disk,
        delete_member,
        move_member,
        restore_member,
        roll_back_member,
    )
}
