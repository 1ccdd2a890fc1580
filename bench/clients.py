"""Two Python clients on the same single server, in turns: calls a second, and the client's CPU time for one.

python -m bench.clients                  ours and aetcd, on etcd
python -m bench.clients --against DIR    ours and that of another checkout, on Meteora
"""

import argparse
import json
import os
import subprocess
import sys
from collections import defaultdict
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import Final

from bench.systems import leader_address, running

ROOT: Final = Path(__file__).resolve().parent.parent
TURN_SECONDS: Final = 120.0
"""Seconds after which a program hangs."""


def _turn(way: str, checkout: Path, address: str, seconds: float) -> dict[str, list[float]]:
    """Return the calls a second and the microseconds of CPU for one, by the load."""
    command = [sys.executable, "-m", "bench.client_loads", way, address, str(seconds)]
    paths = filter(None, (str(checkout / "src"), os.environ.get("PYTHONPATH")))
    environment = os.environ | {"PYTHONPATH": os.pathsep.join(paths)}
    figures: dict[str, list[float]] = json.loads(
        subprocess.check_output(command, cwd=ROOT, env=environment, timeout=TURN_SECONDS)
    )
    return figures


def main() -> None:
    """Print the medians as a table."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--against", type=Path, metavar="DIR", help="a checkout of another commit")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=0.5, help="of each load")
    options = parser.parse_args()
    if options.against is None:
        system, other, turns = "etcd", "aetcd", [("ours", "asyncio", ROOT), ("other", "aetcd", ROOT)]
    elif (options.against / "src" / "meteora").is_dir():
        system, other = "meteora", str(options.against)
        checkouts = (("ours", ROOT), ("other", options.against.resolve()))
        turns = [(name, way, checkout) for way in ("asyncio", "blocking") for name, checkout in checkouts]
    else:
        parser.error(f"{options.against} is not a checkout of Meteora")
    found: dict[str, dict[str, list[list[float]]]] = defaultdict(lambda: defaultdict(list))
    with TemporaryDirectory() as folder, running(system, 1, Path(folder)) as cluster:
        for number in range(options.rounds):
            # The server's data grow, so neither client is always the first.
            for name, way, checkout in reversed(turns) if number % 2 else turns:
                for load, figures in _turn(way, checkout, leader_address(cluster), options.seconds).items():
                    found[load][name].append(figures)
    print(f"| on {system} | ours, a second | {other} | ratio | our CPU, µs | {other} | ratio |\n{'|---' * 7}|")
    for load, samples in found.items():
        ours, others = ([median(each) for each in zip(*samples[name], strict=True)] for name in ("ours", "other"))
        cells = (f"{own:,.0f} | {its:,.0f} | {own / its:.2f}" for own, its in zip(ours, others, strict=True))
        print(f"| {load} | {' | '.join(cells)} |")


if __name__ == "__main__":
    main()
