"""The simulator's command line, `python -m meteora.testing`. The exit status is 1 if any seed fails."""

import argparse
import math
import sys
import time
from collections import Counter
from collections.abc import Sequence
from contextlib import nullcontext
from pathlib import Path

from meteora.testing.runs import STORIES, Outcome, outcomes


def main(words: Sequence[str] | None = None) -> int:
    """Run the seeds given on the command line, and return the exit status."""
    arguments = _parse(words)
    seeds = range(arguments.first_seed, arguments.first_seed + arguments.seeds)
    began_at = time.monotonic()
    done = []
    with arguments.trace.open("w", encoding="utf-8") if arguments.trace else nullcontext() as trace:
        for outcome in outcomes(
            seeds, arguments.seconds, workers=arguments.workers, trace=trace, story=arguments.story
        ):
            done.append(outcome)
            if outcome.failure_text:
                print(outcome.failure_text, flush=True)  # noqa: T201
    print(summary_text(done, time.monotonic() - began_at))  # noqa: T201
    return 1 if any(outcome.failure_text for outcome in done) else 0


def _parse(words: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m meteora.testing", description="Simulate clusters under faults.")
    parser.add_argument("--first-seed", type=int, default=1, help="the seed of the first run")
    parser.add_argument("--seeds", type=int, default=1, help="number of runs, with consecutive seeds")
    parser.add_argument("--seconds", type=float, default=60.0, help="virtual seconds of fault injection")
    parser.add_argument("--workers", type=int, default=1, help="number of parallel worker processes")
    parser.add_argument("--story", choices=STORIES, help="run this directed scenario with each seed")
    parser.add_argument("--trace", type=Path, help="write the event trace to this file; requires a single worker")
    arguments = parser.parse_args(words)
    if arguments.workers < 1:
        parser.error("--workers must be at least 1")
    if not 0 < arguments.seconds < math.inf:
        parser.error("--seconds must be a finite number greater than 0")
    if arguments.workers > 1 and arguments.trace:
        parser.error("--trace requires a single worker: omit --workers")
    return arguments


def summary_text(done: Sequence[Outcome], took_seconds: float) -> str:
    """Return a two-line summary of all runs."""
    reports = [outcome.report for outcome in done]
    faults: Counter[str] = Counter()
    for report in reports:
        faults.update(report.faults)
    virtual_seconds = sum(report.virtual_seconds for report in reports)
    failed = [report.seed for report, failure in done if failure]
    lines = [
        f"{len(reports)} runs, {virtual_seconds:.0f} virtual seconds in {took_seconds:.1f} s,"
        f" {sum(report.operations for report in reports)} operations checked,"
        f" {sum(report.snapshots for report in reports)} snapshots installed,"
        f" {len(failed)} failed{': ' + ' '.join(map(str, failed)) if failed else ''}",
        "faults: " + ", ".join(f"{kind} {count}" for kind, count in sorted(faults.items())),
    ]
    return "\n".join(lines)


if __name__ == "__main__":
    sys.exit(main())
