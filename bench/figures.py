"""Statistics of many numbers: median, spread, percentiles, ratios.

Pure. Percentiles are of the nearest rank: each is a value that was measured.
"""

import math
from collections.abc import Sequence
from statistics import median
from typing import Final, NamedTuple

from bench.results import Measure

NOISE: Final = 1.1
"""Figures within this factor of each other are a tie."""

AGREEING_SHARE: Final = 0.8
"""Share of the rounds that a system must win to be ahead."""


class Summary(NamedTuple):
    """The runs of one system under one load."""

    median: float
    lowest: float
    highest: float


def summary(values: Sequence[float]) -> Summary:
    """Raises `ValueError` if there are none."""
    if not values:
        raise ValueError("no runs to sum up")
    return Summary(median(values), min(values), max(values))


def percentile(ascending: Sequence[float], percent: float) -> float:
    """The lowest value that `percent` of the values do not exceed. Raises `ValueError` if there are none."""
    if not ascending:
        raise ValueError("no values to take a percentile of")
    return ascending[max(0, math.ceil(len(ascending) * percent / 100) - 1)]


def ratio(ours: Sequence[float], theirs: Sequence[float]) -> Summary:
    """Our median over theirs; lowest and highest are those of the rounds, each against the same round of theirs."""
    of_medians = median(ours) / median(theirs)
    of_rounds = [our / their for our, their in zip(ours, theirs, strict=False)]
    return Summary(of_medians, min(of_rounds), max(of_rounds))


def paired_ratio(ours: Sequence[float], theirs: Sequence[float]) -> Summary:
    """Return the median ratio of many pairs, with an interval of about 95 % that assumes no distribution."""
    ratios = sorted(our / their for our, their in zip(ours, theirs, strict=True))
    rank = max(round(len(ratios) / 2 - math.sqrt(len(ratios))) - 1, 0)
    return Summary(median(ratios), ratios[rank], ratios[-1 - rank])


def advantage(what: Measure, ours: Sequence[float], theirs: Sequence[float]) -> float:
    """Return how many times as good our figure is as theirs. Above 1 is better for every measure."""
    more, less = map(what.figure, (ours, theirs) if what.higher_is_better else (theirs, ours))
    return more / less if less else math.inf if more else 1.0


def is_tie(what: Measure, ours: Sequence[float], theirs: Sequence[float]) -> bool:
    """Return whether the figures differ by no more than noise, or the rounds disagree about the winner."""
    overall = advantage(what, ours, theirs)
    rounds = [advantage(what, [our], [their]) for our, their in zip(ours, theirs, strict=False)]
    agreeing = sum(each >= 1 if overall > 1 else each <= 1 for each in rounds)
    return 1 / NOISE <= overall <= NOISE or agreeing < AGREEING_SHARE * len(rounds)
