"""One swap and its mishap: `swap_run.py SEED LOGS [KIND...]`. It runs only in namespaces of its own."""

import sys
import time
from pathlib import Path
from random import Random

from tests.mishaps.hosts import prepare_namespaces
from tests.mishaps.swap_advice import finish_swap
from tests.mishaps.swap_cluster import SwapCluster
from tests.mishaps.swap_kinds import SWAP_KINDS


def run(seed: int, logs: Path, kinds: list[str]) -> None:
    """Raise `AssertionError` or `TimeoutError` if a check fails."""
    kind, chance, began_at = kinds[seed % len(kinds)], Random(seed), time.monotonic()
    with SwapCluster(logs, auto_replace=chance.random() < 0.5, has_peer_tls=chance.random() < 0.5) as cluster:
        try:
            SWAP_KINDS[kind](cluster, chance.choice(cluster.hosts), chance)
            finish_swap(cluster)
            cluster.check()
            cluster.stop_and_verify()
        finally:
            print(f"seed {seed}: {kind} ({time.monotonic() - began_at:.0f} s): {'; '.join(cluster.steps)}", flush=True)


if __name__ == "__main__":
    prepare_namespaces()
    run(int(sys.argv[1]), Path(sys.argv[2]), sys.argv[3:] or list(SWAP_KINDS))
