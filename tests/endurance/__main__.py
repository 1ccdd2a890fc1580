"""`python -m tests.endurance`: programs use a cluster for long, and a node loses power.

The exit status is 1 if one goes wrong, and 77 if this machine can't do a part that was named.
"""

import argparse
import asyncio
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.endurance.coordination import Run as Coordination
from tests.endurance.memory import Run as Memory
from tests.endurance.power import NotPossible
from tests.endurance.power import Run as Power
from tests.endurance.watches import Run as Watches

PARTS = {
    "coordination": (Coordination, 5.0),
    "watches": (Watches, 30.0),
    "memory": (Memory, 0.0),
    "power": (Power, 0.2),
}
"""Each with the seconds between two kills; `memory` kills no node."""

NOT_POSSIBLE = 77
"""Exit status, as test runners read it: skipped."""


def main() -> int:
    """Return the exit status."""
    parser = argparse.ArgumentParser(prog="python -m tests.endurance", description=__doc__)
    parser.add_argument("parts", nargs="*", choices=[*PARTS, []], help=f"{', '.join(PARTS)}; all by default")
    parser.add_argument("--seconds", type=float, default=600.0, help="for each part")
    parser.add_argument("--kill-every", type=float, metavar="SECONDS", help="time between two kills")
    parser.add_argument("--seed", type=int, default=1, help="of the chance that chooses kills and stops")
    parser.add_argument("--first-port", type=int, default=23_000, help="the first of six")
    arguments = parser.parse_args()
    ports = list(range(arguments.first_port, arguments.first_port + 6))
    is_wrong = is_missing = False
    passed = []
    for name in arguments.parts or PARTS:
        make_run, kill_every_seconds = PARTS[name]
        with TemporaryDirectory(prefix="endurance") as folder:
            run = make_run(Path(folder), ports, arguments.seed)
            try:
                wrong = asyncio.run(run.run(arguments.seconds, arguments.kill_every or kill_every_seconds))
            except NotPossible as reason:
                print(f"{name}: not possible here: {reason}", flush=True)
                is_missing |= name in arguments.parts
                continue
        print(f"{name}: {run.summary}", *wrong[:20], sep="\n  ", flush=True)
        is_wrong |= bool(wrong)
        if not wrong:
            passed.append(name)
    print(f"passed, {arguments.seconds:g} s each: {', '.join(passed) or 'none'}")
    return 1 if is_wrong else NOT_POSSIBLE * is_missing


if __name__ == "__main__":
    sys.exit(main())
