"""The operator: reads the last line of each stopped node, and does what it and the manual advise.

Rule: a node that stops without advice fails the test, and so does advice that does not bring the cluster back.
"""

import re
import shlex
import time

from tests.mishaps.cluster import Cluster
from tests.mishaps.hosts import PATIENCE_SECONDS, Host, remove, system

POLL_SECONDS = 0.2

MAJORITY_ADVICE = re.compile(r"recover exactly one|recover only the most up-to-date member")


def bring_back(cluster: Cluster) -> None:
    """Follow all advice until the cluster is whole."""
    deadline = time.monotonic() + PATIENCE_SECONDS
    have_all_written = cluster.load.writes_at_each_node()
    while not (have_all_written() and cluster.is_whole()):
        assert time.monotonic() < deadline, "the cluster does not return"
        if _needs_recovery(cluster):
            recover_newest(cluster)
        for host in cluster.hosts:
            if not host.node.is_running:
                _follow_advice(cluster, host)
        time.sleep(POLL_SECONDS)


def _needs_recovery(cluster: Cluster) -> bool:
    """Return whether a log advises a recovery, and its condition holds: no majority can return with its data."""
    if not cluster.has_old_majority:
        return False
    advisers = [host for host in cluster.hosts if MAJORITY_ADVICE.search(host.node.output_since_start)]
    return any(not host.node.is_running for host in advisers) or (bool(advisers) and not cluster.has_leader())


def _follow_advice(cluster: Cluster, host: Host) -> None:
    line = host.node.output_since_start.splitlines()[-1]
    if cluster.has_old_majority and MAJORITY_ADVICE.search(line):
        return
    # A removed node that has heard a leader ends as after a stop, so its advice is not its last line.
    if host.node.wait() == 0 and "no longer a member; to rejoin, start it with -p" in host.node.output_since_start:
        cluster.note(f"start the removed {host} again")
        host.node.start()
        return
    for pattern, cure in CURES.items():
        if re.search(pattern, line):
            cure(cluster, host, line)
            host.node.start()
            return
    raise AssertionError(f"{host} has stopped with status {host.node.wait()}, and without known advice: {line}")


def _restore_path(cluster: Cluster, host: Host, line: str) -> None:
    """Make the path lead to the member's latest data, if there is any."""
    cluster.note(f"restore the path of {host}")
    if not host.mount_point.is_mount():
        host.mount(host.volume)
    if host.latest is not None:
        host.put_in_place(host.latest)
        host.latest = None


def _replace(cluster: Cluster, host: Host, line: str) -> None:
    """Start the member with its latest directory; without one, remove it and let it join."""
    if host.latest is not None:
        _restore_path(cluster, host, line)
        return
    left = cluster.command("leave", "-i", host.number)
    cluster.note(f"leave {host.number} {left.stderr}".strip())
    # Without a leader, the node gives its advice again.
    if left.returncode == 0 or "not a member" in left.stdout + left.stderr:
        _join_empty(cluster, host, line)


def _join_empty(cluster: Cluster, host: Host, line: str) -> None:
    cluster.note(f"empty the directory of {host}")
    remove(host.data)
    if not cluster.has_peer_tls:
        _announce(cluster, host, line)


def _announce(cluster: Cluster, host: Host, line: str) -> None:
    cluster.note(f"add-member {host.number}")
    cluster.command("add-member", "-i", host.number, host.raft_address)


def _chown(cluster: Cluster, host: Host, line: str) -> None:
    cluster.note(f"chown for {host}")
    system(*shlex.split(re.search(r"`(chown -R .*?)`", line)[1]))


def _free_space(cluster: Cluster, host: Host, line: str) -> None:
    cluster.note(f"free space for {host}")
    (host.volume / "filler").unlink(missing_ok=True)


CURES = {
    "no longer points to the data directory": _restore_path,
    "`chown -R": _chown,
    "free up disk space": _free_space,
    "meteora leave -i": _replace,
    "meteora add-member": _announce,
    "start (it|the node) with an empty directory": _join_empty,
}
"""The cure for each pattern in a node's last line. The first match counts."""


def recover_newest(cluster: Cluster) -> None:
    """Follow "A majority is lost" of the manual."""
    newest = recover_one(cluster)
    for host in cluster.hosts:
        if host is not newest:
            _join_empty(cluster, host, "")
            host.node.start()


def recover_one(cluster: Cluster) -> Host:
    """Stop all nodes, and start the one with the newest log as a new cluster."""
    for host in cluster.hosts:
        host.stop()
    ends = {}
    for host in cluster.hosts:
        asked = cluster.command("recover", "--force-new-cluster", "-d", host.data)
        if end := re.search(r"log ends at entry (\d+), of term (\d+)", asked.stdout):
            ends[host] = int(end[2]), int(end[1])
    newest = max(ends, key=ends.get)
    cluster.note(f"recover {newest}")
    recovered = cluster.command("recover", "--force-new-cluster", "--yes", "-d", newest.data)
    assert recovered.returncode == 0, recovered.stderr
    cluster.has_old_majority = False
    newest.node.start().wait_for_line("serving", PATIENCE_SECONDS)
    return newest
