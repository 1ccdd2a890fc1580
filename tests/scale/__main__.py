"""`make scale`, `make round-trip` and `make instructions`. The exit status is 1 if the check fails or can't run."""

import argparse
import signal
import sys
from pathlib import Path

from tests.cluster.processes import ROOT
from tests.scale import growth, instructions, round_trip
from tests.scale.run import GB, CheckFailed

STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM)


def gigabytes(text: str) -> int:
    """Return the bytes."""
    if not 0.001 <= float(text) <= 1e6:
        raise argparse.ArgumentTypeError("must be from 0.001 to 1000000")
    return round(float(text) * GB)


def count(text: str) -> int:
    if int(text) < 1:
        raise argparse.ArgumentTypeError("must be at least 1")
    return int(text)


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m tests.scale", description=__doc__)
    commands = parser.add_subparsers(required=True)
    for name, module in {"growth": growth, "round-trip": round_trip, "instructions": instructions}.items():
        command = commands.add_parser(
            name, description=module.__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter
        )
        command.set_defaults(check=module.check)
        # The system's temporary folder may be in memory.
        command.add_argument("--folder", type=Path, default=ROOT / "build" / "scale", help="place of the run's files")
    sizes, trip, counting = commands.choices.values()
    size = {"type": gigabytes, "metavar": "GB"}
    sizes.add_argument("--small-gb", dest="small_bytes", default="1", help="data of the first run", **size)
    sizes.add_argument("--large-gb", dest="large_bytes", default="10", help="data of the second run", **size)
    trip.add_argument("--gb", dest="size_bytes", default="2", help="size of the data", **size)
    trip.add_argument("--members", dest="member_count", type=count, default=3, help="size of the cluster")
    for command in (sizes, trip):
        command.add_argument("--seed", type=int, default=1, help="seed of the data")
    counting.add_argument("--puts", type=count, default=100, help="puts in each round")
    counting.add_argument("--budget", type=count, default=instructions.BUDGET, help="instructions for a put")
    return parser


def _stop(number: int, _: object) -> None:
    """Exit through all cleanups, which a second signal must not interrupt."""
    for each in STOP_SIGNALS:
        signal.signal(each, signal.SIG_IGN)
    sys.exit(128 + number)


def main() -> int:
    """Return the exit status."""
    arguments = vars(_parser().parse_args())
    sys.stdout.reconfigure(line_buffering=True)
    for number in STOP_SIGNALS:
        signal.signal(number, _stop)
    arguments["folder"].mkdir(parents=True, exist_ok=True)
    try:
        arguments.pop("check")(**arguments)
    except CheckFailed as error:
        print(f"failed: {error}", file=sys.stderr)
        return 1
    print("passed")
    return 0


if __name__ == "__main__":
    sys.exit(main())
