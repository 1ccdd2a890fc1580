"""The operator of a swap: does what the nodes' last lines and `docs/etcd/migration-errors.md` advise.

Rule: only a cluster that has lost a member's data may need a recovery, or have to give its directories back.
"""

import re
import time

from meteora.storage.etcd_files import GUARD_FILES
from meteora.storage.layout import NESTED
from tests.mishaps import advice
from tests.mishaps.hosts import PATIENCE_SECONDS, remove, system
from tests.mishaps.swap_cluster import SwapCluster, SwapHost
from tests.polling import wait_until

POLL_SECONDS = 1.0

STALL_SECONDS = 25.0
"""Seconds without a leader, after which the operator gives a lost member up."""


def finish_swap(cluster: SwapCluster) -> None:
    """Swap the other members, and follow all advice until the cluster is whole."""
    cluster.swap_the_rest()
    began_at = hopeful_at = time.monotonic()
    have_all_written = cluster.load.writes_at_each_node()
    while not (have_all_written() and cluster.is_whole()):
        assert time.monotonic() < began_at + 2 * PATIENCE_SECONDS, "the swap does not end"
        for host in cluster.hosts:
            if _has_followed_advice(cluster, host):
                hopeful_at = time.monotonic()
        if cluster.has_leader() or any(_is_starting(host) for host in cluster.hosts if host is not cluster.lost):
            hopeful_at = time.monotonic()
        elif cluster.lost and time.monotonic() > hopeful_at + STALL_SECONDS:
            _go_on_without_lost_data(cluster)
            hopeful_at = time.monotonic()
        time.sleep(POLL_SECONDS)


def _is_starting(host: SwapHost) -> bool:
    return not re.search(r"can't join yet|serving +kv=", host.node.output_since_start)


def _has_followed_advice(cluster: SwapCluster, host: SwapHost) -> bool:
    is_running = host.node.is_running
    line = host.node.output_since_start.rstrip().rpartition("\n")[2]
    if is_running and not (host is cluster.lost and "meteora leave -i" in line):
        return False
    cure = next((cure for pattern, cure in CURES.items() if re.search(pattern, line)), None)
    assert cure, f"{host} has stopped with status {host.node.wait()}, and without known advice: {line}"
    cure(cluster, host, line)
    if not host.node.is_running:
        host.node.start()
    # A replacement can't succeed without a leader.
    return cure is not _replace


def _run_etcd_once_more(cluster: SwapCluster, *_: object) -> None:
    cluster.note("run etcd once more")
    for host in cluster.hosts:
        host.stop()
    for host in cluster.hosts:
        if host is not cluster.lost:
            host.run(is_etcd=True)
    wait_until(lambda: cluster.etcdctl("put", "any", "1"), "etcd takes a write", PATIENCE_SECONDS)
    for host in cluster.hosts:
        host.run(is_etcd=False)


def _replace(cluster: SwapCluster, host: SwapHost, line: str) -> None:
    cluster.note(f"remove and add {host}")
    host.stop()
    for member in cluster.etcdctl("member", "list").splitlines():
        if host.peer_url in member:
            cluster.etcdctl("member", "remove", member.partition(",")[0])
    if "its etcd data" not in line:
        remove(host.data)
    cluster.etcdctl("member", "add", f"m{host.number}", f"--peer-urls={host.peer_url}")


def _hide_etcds_data(cluster: SwapCluster, host: SwapHost, line: str) -> None:
    assert host is cluster.lost, f"{host} has good data, and must give it up: {line}"
    cluster.note(f"move member/ of {host} to .member")
    (host.data / "member").rename(host.data / ".member")


def _go_on_without_lost_data(cluster: SwapCluster) -> None:
    for host in cluster.hosts:
        host.stop()
    if any(re.search(r"serving +kv=", host.node.output) for host in cluster.hosts):
        newest = advice.recover_one(cluster)
        for host in cluster.hosts:
            if host is not newest:
                _replace(cluster, host, "")
                host.node.start()
        return
    cluster.note("give the directories back")
    remove(cluster.lost.data)
    for data in (host.data for host in cluster.hosts if host is not cluster.lost):
        for aside in list(data.glob("member/etcd-*/member")):
            kept = aside.rename(data / "of-etcd")
            remove(data / "member")
            kept.rename(data / "member")
        system("rm", "-rf", data / "member/wal" / GUARD_FILES[NESTED], data / NESTED)
    _run_etcd_once_more(cluster)


CURES = {
    "start etcd once more|start etcd again": _run_etcd_once_more,
    "meteora leave -i|member add": _replace,
    "move member/ to .member": _hide_etcds_data,
    **advice.CURES,
}
"""The cure for each pattern in a node's last line. The first match counts."""
