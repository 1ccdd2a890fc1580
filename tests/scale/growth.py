"""Fill, catch-up, backup and restore at two sizes: the data must stay the same, and the memory flat."""

import shutil
from collections.abc import Mapping
from pathlib import Path

from tests.cluster.processes import ClusterProcesses
from tests.scale.data import Data
from tests.scale.run import GB, METEORA, CheckFailed, Run, Step, new_run, print_table, require_space

MAX_GROWTH = 1.5
"""Limit of a step's peak memory at the large size, as a multiple of that at the small size."""

LEAST_PEAK_MIB = 60
"""A lower peak counts as this one. A command of a few polls can end before a poll sees all of its modules loaded."""

INDEX_SHARE = 0.01
"""Memory that may come on top, as a share of the added data: RocksDB keeps each table's index and filter in memory."""

DISK_FACTOR = 5
"""Copies of the data: two nodes, the backup, and the old tables of a snapshot or a merge on each node."""

OPTIONS = ("--quota-bytes=0", "--election-timeout-seconds=10", "--request-timeout-seconds=60")
"""The default quota is below 10 GB. The timeouts are for a busy machine."""


def check(folder: Path, small_bytes: int, large_bytes: int, seed: int) -> None:
    if small_bytes >= large_bytes:
        raise CheckFailed("--small-gb must be less than --large-gb")
    require_space(folder, DISK_FACTOR * large_bytes)
    columns = {}
    for size_bytes in (small_bytes, large_bytes):
        title = f"{size_bytes / GB:g} GB"
        print(title)
        with new_run(folder, size_bytes) as run:
            _take_steps(run, size_bytes, seed)
        columns[title] = run.steps
    small, large = columns.values()
    print_table(("step", *columns), *((name, small[name], large[name]) for name in small))
    require_flat_memory(small, large, large_bytes - small_bytes)


def require_flat_memory(small: Mapping[str, Step], large: Mapping[str, Step], added_bytes: int = 0) -> None:
    index_mib = INDEX_SHARE * added_bytes / 2**20
    limits = {name: MAX_GROWTH * max(step.peak_mib, LEAST_PEAK_MIB) + index_mib for name, step in small.items()}
    if grown := [name for name in small if large[name].peak_mib > limits[name]]:
        limit = f"{MAX_GROWTH} times, and {index_mib:.0f} MiB for indexes"
        raise CheckFailed(f"the peak memory grew to more than {limit}, in: {', '.join(grown)}")


def _take_steps(run: Run, size_bytes: int, seed: int) -> None:
    nodes, backup = run.folder / "nodes", run.folder / "backup"
    cluster = ClusterProcesses(nodes, [run.free_port() for _ in range(4)])
    first, second = cluster.endpoints
    data = Data(run, seed)

    def start(number: int) -> None:
        # The cluster would start a fork, whose resident memory lacks a part of the libraries.
        run.start(f"node{number}", [*METEORA, "start", *cluster.node(number).arguments, *OPTIONS])

    start(1)
    data.wait_until_served(first)
    with run.step("fill"):
        data.fill(first, size_bytes)
    with run.step("read all"):
        data.verify(first)
    with run.step("catch-up"):
        start(2)
        run.wait_until(cluster.is_whole, "the new member votes")
    with run.step("read all at the new member"):
        data.verify(second)
    with run.step("backup"):
        run.execute(*METEORA, "backup", "-a", first, "--timeout=60", backup)
    run.stop_servers()
    shutil.rmtree(nodes)
    with run.step("verify the backup"):
        run.execute(*METEORA, "backup", "--verify", backup)
    with run.step("restore"):
        run.execute(*METEORA, "restore", backup, *cluster.node(1).arguments)
    with run.step("start, and read all"):
        start(1)
        data.verify(first, is_restored=True)
    print(f"  equal: {data}")
