"""One cluster and its mishaps: `run.py SEED COUNT LOGS SETTING [KIND...]`. It runs only in namespaces of its own."""

import sys
import time
from pathlib import Path
from random import Random

from tests.mishaps.advice import bring_back
from tests.mishaps.archived import ArchivedCluster
from tests.mishaps.cluster import Cluster
from tests.mishaps.hosts import prepare_namespaces
from tests.mishaps.kinds import KINDS


def run(seed: int, count: int, logs: Path, setting: str, kinds: list[str]) -> None:
    """Raise `AssertionError` or `TimeoutError` if a check fails."""
    deck = kinds * len(KINDS) if len(kinds) < len(KINDS) else kinds
    Random(seed).shuffle(deck)
    # Any four seeds in a row have all four setups.
    setup = {"auto_replace": seed % 2 == 1, "has_peer_tls": seed % 4 < 2}
    with ArchivedCluster(logs, seed, **setup) if setting == "archive" else Cluster(logs, **setup) as cluster:
        for number, kind in enumerate(deck[:count], start=1):
            began_at, chance = time.monotonic(), Random(f"{seed} {number}")
            cluster.steps.clear()
            try:
                KINDS[kind](cluster, chance.choice(cluster.hosts), chance)
                bring_back(cluster)
                cluster.check()
            finally:
                seconds = time.monotonic() - began_at
                print(f"seed {seed}, {number}: {kind} ({seconds:.0f} s): {'; '.join(cluster.steps)}", flush=True)
        cluster.stop_and_verify()


if __name__ == "__main__":
    prepare_namespaces()
    run(int(sys.argv[1]), int(sys.argv[2]), Path(sys.argv[3]), sys.argv[4], sys.argv[5:] or list(KINDS))
