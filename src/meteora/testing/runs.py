"""Sequential or parallel execution of many simulated runs, and their failure reports."""

import logging
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from dataclasses import replace
from functools import partial
from multiprocessing import get_context
from typing import Final, NamedTuple, TextIO

from meteora.observability.logs import configure
from meteora.testing.leases import lease_story
from meteora.testing.locks import lock_story
from meteora.testing.rights import rights_story
from meteora.testing.shrinking import shortest
from meteora.testing.simulation import Report, Simulation, Story

STORIES: Final[dict[str, Callable[[float], Story]]] = {
    "leases": lease_story,
    "locks": lock_story,
    "lock-service": partial(lock_story, kind="lock service"),
    "rights": rights_story,
}
"""The scenarios for `--story`. Each factory accepts the duration in seconds."""


class Outcome(NamedTuple):
    """The outcome of one run."""

    report: Report
    """The report without its `failure`, which may not be picklable."""
    failure_text: str
    """A description of the failure; empty if the run passed."""


def outcomes(
    seeds: Sequence[int], seconds: float, *, workers: int = 1, trace: TextIO | None = None, story: str = ""
) -> Iterator[Outcome]:
    """Run each seed with `seconds` of faults in virtual time, and yield the outcomes in the order of `seeds`.

    With several `workers`, each worker is a separate process, and `trace` is ignored.
    """
    if workers == 1:
        yield from (outcome_of(seconds, seed, trace, story) for seed in seeds)
        return
    # Use spawn, because a forked worker would inherit this process's state.
    with ProcessPoolExecutor(workers, get_context("spawn")) as pool:
        yield from pool.map(partial(outcome_of, seconds, story=story), seeds)


def outcome_of(seconds: float, seed: int, trace: TextIO | None = None, story: str = "") -> Outcome:
    """Run one seed. If it fails, shrink the run and describe the failure."""
    log_unexpected_errors()
    try:
        report = _run(seed, story, seconds, trace)
    except BaseException as error:
        error.add_note(f"in the run of seed {seed}")
        raise
    text = "" if report.failure is None else _failure_text(report, seconds, story)
    return Outcome(replace(report, failure=None), text)


def _run(seed: int, story: str, seconds: float, trace: TextIO | None = None) -> Report:
    write_trace = None if trace is None else lambda line: print(line, file=trace)
    return Simulation(seed, seconds, write_trace, STORIES[story](seconds) if story else None).run()


def log_unexpected_errors() -> None:
    """Log only errors, and omit the server's "the data is corrupt" errors, which faults cause on purpose."""
    configure("error", "text")
    logging.getLogger("meteora.server").addFilter(_is_unexpected)


def _is_unexpected(record: logging.LogRecord) -> bool:
    return not record.getMessage().startswith("the data is corrupt")


def _failure_text(report: Report, seconds: float, story: str) -> str:
    """Describe a failure, with the shortest failing run found and the command that reproduces it."""
    least, least_seconds = shortest(report, seconds, partial(_run, report.seed, story))
    return (
        f"seed {report.seed} violates: {report.invariant}\n"
        f"  {least.summary}\n"
        f"  shortest prefix found that fails: {least_seconds:g} virtual seconds of faults; it fails at "
        f"{least.virtual_seconds:.6f}, step {least.steps}\n"
        f"  rerun: python -m meteora.testing --first-seed {report.seed} --seconds {least_seconds:g} --trace trace.txt"
        + (f" --story {story}" if story else "")
    )
