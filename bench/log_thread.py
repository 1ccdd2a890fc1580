"""The cost of a thread for all writes to the log: `python -m bench.log_thread FOLDER`.

A frozen file system blocks the thread that begins a write, also by AIO. Only a node whose event loop begins none would
answer probes during a freeze. This program runs such nodes beside ordinary ones, and sends lone puts to both in turns.
"""

import argparse
import mmap
import os
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from statistics import median, quantiles
from tempfile import TemporaryDirectory
from threading import current_thread, main_thread
from time import perf_counter
from typing import Final, NamedTuple
from unittest.mock import patch

from bench.lean import Client
from bench.processes import free_port
from meteora.__main__ import main as run_meteora
from meteora.pb.etcd.rpc_pb2 import PutRequest
from meteora.storage.linux_aio import MAX_WRITE_BYTES
from meteora.storage.segment_files import SegmentFile

PUTS_IN_TURN: Final = 100

WARM_UP_TURNS: Final = 10
"""The first segment of a log is sparse, and takes no direct writes."""

_aligned: Final = mmap.mmap(-1, MAX_WRITE_BYTES)


def _write_on_thread() -> None:
    """Make this process leave each write to the thread that would do its fsync. Only uncompiled parts change.

    The watermark's write stays on the event loop: it would take the same time on the thread.
    """
    write, sync = SegmentFile.write, SegmentFile.sync
    waiting: dict[SegmentFile, tuple[int, bytes]] = {}

    def deferred(file: SegmentFile, offset: int, data: bytes) -> None:
        if current_thread() is main_thread() and file.direct is not None and len(data) <= MAX_WRITE_BYTES:
            waiting[file] = offset, data
        else:
            write(file, offset, data)

    def durable(file: SegmentFile) -> None:
        if file not in waiting or file.direct is None:
            return sync(file)
        offset, data = waiting.pop(file)
        _aligned[: len(data)] = data
        os.pwrite(file.direct, memoryview(_aligned)[: len(data)], offset)
        return None

    patch.multiple(SegmentFile, write=deferred, sync=durable).start()
    # A node uses no AIO on a machine that it does not know.
    patch("os.uname", return_value=os.uname_result((*os.uname()[:-1], "unknown"))).start()


class Cluster(NamedTuple):
    """The processes of a cluster, and a client of its leader."""

    pids: list[int]
    client: Client

    def cpu_seconds(self) -> float:
        """Return the CPU time of all threads so far."""
        threads = (each for pid in self.pids for each in Path(f"/proc/{pid}/task").iterdir())
        return sum(int((each / "schedstat").read_text().split()[0]) for each in threads) / 1e9

    def turn(self) -> tuple[float, float]:
        """Return the median latency of some lone puts, and the CPU time for each, in seconds."""
        latencies, cpu_before = [], self.cpu_seconds()
        for _ in range(PUTS_IN_TURN):
            began_at = perf_counter()
            self.client.ask("/etcdserverpb.KV/Put", PutRequest(key=b"key", value=bytes(256)))
            latencies.append(perf_counter() - began_at)
        return median(latencies), (self.cpu_seconds() - cpu_before) / PUTS_IN_TURN


@contextmanager
def _cluster(program: Sequence[str], folder: Path, nodes: int) -> Iterator[Cluster]:
    ports = [(free_port(), free_port()) for _ in range(nodes)]
    with ExitStack() as stack:
        pids = []
        for number, (raft, kv) in enumerate(ports, 1):
            options = f"-i {number} -a 127.0.0.1 -r {raft} -k {kv}".split()
            options += ["--peer-raft-address", f"127.0.0.1:{ports[0][0]}"] if number > 1 else []
            command = [sys.executable, "-m", *program, "start", "-d", str(folder / str(number)), *options]
            node = stack.enter_context(subprocess.Popen(command, stderr=subprocess.PIPE, text=True))
            stack.callback(node.kill)
            if not any("serving" in line for line in node.stderr or ()):
                raise SystemExit(f"a node has not started: {command}")
            pids.append(node.pid)
        yield Cluster(pids, stack.enter_context(Client([f"127.0.0.1:{ports[0][1]}"], None)))


def _compare(folder: Path, nodes: int, turns: int) -> None:
    with (
        _cluster(["meteora"], folder / "loop", nodes) as ordinary,
        _cluster(["bench.log_thread"], folder / "thread", nodes) as threaded,
    ):
        pairs = [(ordinary.turn(), threaded.turn()) for _ in range(WARM_UP_TURNS + turns)][WARM_UP_TURNS:]
    for place, name in enumerate(("latency", "CPU time")):
        before, after = (median(pair[side][place] for pair in pairs) * 1e3 for side in (0, 1))
        low, middle, high = quantiles(second[place] / first[place] for first, second in pairs)
        print(f"{name}: {before:.3f} ms, on a thread {after:.3f} ms: {middle:.2f} times ({low:.2f} to {high:.2f})")


def main() -> None:
    """Print the medians, and the quartiles of the turns' ratios. With `start`, be a node that uses the thread."""
    if sys.argv[1:2] == ["start"]:
        _write_on_thread()
        run_meteora()
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", type=Path, help="a folder on the disk to measure")
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--turns", type=int, default=60)
    options = parser.parse_args()
    with TemporaryDirectory(dir=options.folder) as folder:
        _compare(Path(folder), options.nodes, options.turns)


if __name__ == "__main__":
    main()
