"""Runs a cluster of three nodes on this machine until Ctrl-C: what `make cluster` calls, with the options of its nodes.

The nodes keep their data in .cluster, so that the next run goes on where this one stopped; that is why they are not
told to leave the cluster when they stop. A node that fails by itself stops the others, and its own last words say why;
one that was told to leave, or was killed, doesn't: what the others do then is worth seeing.

The nodes run in sessions of their own: the Ctrl-C of a terminal goes to every process of a session at once, and a
node that hears it twice would stop less gently.
"""

import argparse
import os
import shlex
import signal
import sys
import time
from collections.abc import Sequence
from pathlib import Path

from meteora.embedded.process import START, Process, local_options, stop_all

ROOT = Path(__file__).resolve().parent.parent
NODE_IDS = (1, 2, 3)

CHECK_SECONDS = 0.1


def command(node_id: int, folder: Path, options: Sequence[str]) -> list[str]:
    """The command line of one node. `options` override its own."""
    return [*START, *local_options(node_id, 7000 + node_id, 5000 + node_id, folder, 7000 + NODE_IDS[0]), *options]


def watch(processes: list[Process], signals: list[int]) -> int:
    """Waits for a failure, for all to end, or for a signal. The exit status of it all."""
    running = dict(zip(NODE_IDS, processes, strict=True))
    while running and not signals:
        time.sleep(CHECK_SECONDS)
        for node_id in [node_id for node_id, node in running.items() if not node.is_running]:
            node = running.pop(node_id)
            status = node.wait()
            if status > 0:
                print(f"Node {node_id} failed with status {status}: stopping the others.", flush=True)
                return 1
            cause = f"was ended by {signal.Signals(-status).name}" if status else "has ended"
            print(f"Node {node_id} {cause}; the others go on. To start it again, in another terminal:", flush=True)
            print(f"  {shlex.join(node.command)}", flush=True)
    return 0


def run(commands: list[list[str]]) -> int:
    """Starts the nodes, watches and stops them."""
    signals: list[int] = []
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda received, _: signals.append(received))
    processes = [Process(words, None, os.environ, start_new_session=True) for words in commands]
    try:
        introduce([each.start() for each in processes])
        return watch(processes, signals)
    finally:
        stop_all(processes)


def introduce(processes: list[Process]) -> None:
    """Says where the nodes are, and what may be done with them."""
    print("Three nodes; Ctrl-C stops them.", flush=True)
    for node_id, node in zip(NODE_IDS, processes, strict=True):
        addresses = f"KV 127.0.0.1:{5000 + node_id}, Raft 127.0.0.1:{7000 + node_id}"
        print(f"  node {node_id}: {addresses}, process {node.process.pid}", flush=True)
    print("Try, in another terminal:", flush=True)
    print("  .venv/bin/meteora put -a 127.0.0.1:5002 hello world", flush=True)
    print(f"  kill -9 {processes[0].process.pid}", flush=True)
    print("  .venv/bin/meteora get -a 127.0.0.1:5003 hello", flush=True)


def main() -> int:
    """The exit status: 1 if a node failed."""
    parser = argparse.ArgumentParser(
        description="Runs a cluster of three nodes on this machine until Ctrl-C. Other options go to each node.",
        allow_abbrev=False,
    )
    parser.add_argument("--folder", type=Path, default=ROOT / ".cluster", help="where the nodes keep their data")
    arguments, options = parser.parse_known_args()
    return run([command(node_id, arguments.folder, options) for node_id in NODE_IDS])


if __name__ == "__main__":
    sys.exit(main())
