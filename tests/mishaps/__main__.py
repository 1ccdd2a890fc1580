"""`python -m tests.mishaps`: an operator has mishaps with real clusters under load, and follows the advice.

Each seed is a new cluster, which suffers each kind of mishap once, in an order of its own. The exit status is 1 if a
check fails, and 77 if this machine can't run the test. With --swap, each seed is a swap from etcd with one mishap.
"""

import argparse
import compileall
import os
import shlex
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.cluster.earlier_release import unpacked
from tests.cluster.processes import ROOT
from tests.mishaps.hosts import IN_NAMESPACES, obstacle
from tests.mishaps.kinds import KINDS
from tests.mishaps.swap_kinds import SWAP_KINDS

NOT_POSSIBLE = 77
"""Exit status, as test runners read it: skipped."""


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.mishaps", description=__doc__)
    parser.add_argument("--seed", type=int, default=1, help="of the first cluster; the others count on from it")
    parser.add_argument("--count", type=int, default=4 * len(KINDS), help="mishaps in all")
    parser.add_argument("--workers", type=int, default=2, help="clusters side by side")
    parser.add_argument(
        "--only", action="append", choices=KINDS | SWAP_KINDS, help="draw only this kind; can be repeated"
    )
    parser.add_argument("--release", metavar="COMMIT", help="run the nodes and commands of an earlier release")
    parser.add_argument("--logs", type=Path, default=ROOT / "build/mishaps", help="folder for the logs of failed seeds")
    setting = parser.add_mutually_exclusive_group()
    setting.add_argument("--archive", action="store_true", help="run two archivers, and check their archive")
    setting.add_argument("--swap", action="store_true", help="have each mishap during a swap from etcd")
    arguments = parser.parse_args()
    if others := set(arguments.only or ()) - (SWAP_KINDS if arguments.swap else KINDS).keys():
        parser.error(f"{min(others)} happens only {'without' if arguments.swap else 'with'} --swap")
    return arguments


def run_seed(arguments: argparse.Namespace, sources: Path, seed: int, count: int) -> bool:
    """Run one cluster in namespaces of its own, and return whether all checks have passed."""
    setting = "swap" if arguments.swap else "archive" if arguments.archive else "plain"
    logs = arguments.logs.absolute() / f"{setting}-{seed}"
    shutil.rmtree(logs, ignore_errors=True)
    logs.mkdir(parents=True)
    only = arguments.only or []
    if arguments.swap:
        run = ["tests.mishaps.swap_run", str(seed), str(logs)]
    else:
        run = ["tests.mishaps.run", str(seed), str(count), str(logs), setting]
    command = [*IN_NAMESPACES, sys.executable, "-m", *run, *only]
    environment = os.environ | {"PYTHONPATH": str(sources)}
    if subprocess.run(command, cwd=ROOT, env=environment, check=False).returncode == 0:
        shutil.rmtree(logs)
        return True
    options = ["--seed", str(seed), "--count", str(count), *(f"--only={kind}" for kind in only)]
    options += ["--release", arguments.release] if arguments.release else []
    options += [f"--{each}" for each in ("archive", "swap") if getattr(arguments, each)]
    print(f"seed {seed} FAILED. Logs: {logs}. Repeat it: python -m tests.mishaps {shlex.join(options)}", flush=True)
    return False


def main() -> int:
    """Return the exit status."""
    arguments = parse_arguments()
    if reason := obstacle():
        print(f"skipped: the test of mishaps {reason}")
        return NOT_POSSIBLE
    per_seed = 1 if arguments.swap else len(KINDS)
    counts = [min(left, per_seed) for left in range(arguments.count, 0, -per_seed)]
    with TemporaryDirectory(prefix="mishaps") as folder, ThreadPoolExecutor(arguments.workers) as workers:
        sources = unpacked(Path(folder), arguments.release) if arguments.release else ROOT / "src"
        # The nodes' user can't store compiled modules.
        compileall.compile_dir(sources, quiet=2)
        runs = [workers.submit(run_seed, arguments, sources, *each) for each in enumerate(counts, arguments.seed)]
        try:
            failures = sum(not run.result() for run in runs)
        finally:
            workers.shutdown(cancel_futures=True)
    print(f"{failures} of {len(runs)} seeds failed" if failures else f"{arguments.count} mishaps: all checks passed")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
