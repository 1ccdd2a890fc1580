"""Shrinking of a failing run to a shorter run that still fails.

A shorter run of the same seed follows the same steps until its faults end, unless it has etcd API clients, in which
case the times of upgrades and disasters can depend on the duration. If it violates the same invariant, it is a smaller
reproduction.
"""

from collections.abc import Callable

from meteora.testing.simulation import Report

ATTEMPTS = 12
"""Maximum number of bisection runs, each no longer than the original. Twelve narrow an hour down to a second."""

PRECISION_SECONDS = 0.05


def shortest(failed: Report, seconds: float, run: Callable[[float], Report]) -> tuple[Report, float]:
    """Bisect for a shorter run that violates the same invariant. Return the best report and its fault duration."""
    best, best_seconds = failed, _rounded(min(seconds, failed.virtual_seconds))
    passing_seconds = 0.0
    for _ in range(ATTEMPTS):
        if best_seconds - passing_seconds < PRECISION_SECONDS:
            break
        tried_seconds = _rounded((passing_seconds + best_seconds) / 2)
        report = run(tried_seconds)
        if report.invariant == failed.invariant:
            best, best_seconds = report, _rounded(min(tried_seconds, report.virtual_seconds))
        else:
            passing_seconds = tried_seconds
    return best, best_seconds


def _rounded(seconds: float) -> float:
    """Round up to the next millisecond, so that the printed command reproduces the run."""
    return int(seconds * 1000 + 1) / 1000
