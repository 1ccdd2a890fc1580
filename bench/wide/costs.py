"""The wide loads as a whole: the mean of their costs beside etcd's, and the costs that grow with the size. Pure."""

from statistics import geometric_mean, median
from typing import Final, NamedTuple

from bench.results import DELAY, OURS, PEER, WRITTEN, Measure, Results
from bench.wide import LOADS, PART, TENTH_PART, crowds, reads

MOST_OF_ETCD: Final = 1.5
"""The target for each cost."""

WITHOUT_TARGET: Final = ("counts", "idle")
"""etcd counts in an index in memory, and an idle node serves no request."""


class Figure(NamedTuple):
    """One cost of one load."""

    name: str
    measure: Measure

    @property
    def load(self) -> str:
        """The name of the load."""
        return self.name.partition(":")[0]

    def __str__(self) -> str:
        return f"{self.name}, {self.measure.name}"


APART: Final = (Figure(f"wear: {reads.SHORT_LIVED}", WRITTEN), Figure(f"resume: {crowds.RESUMED}", DELAY))
"""Figures that can be off by so large a factor that they would decide the mean."""


def figures(results: Results) -> list[Figure]:
    """Return the measured figures, in the order of the loads."""
    found = dict.fromkeys(Figure(each.workload, each.measure) for each in results.series if each.part == PART)
    return [figure for load in LOADS for figure in found if figure.load == load]


def _ratios(results: Results, above: tuple[str, str], below: tuple[str, str]) -> dict[Figure, float]:
    """Divide the medians of one part and system by those of another, where both are above zero."""
    found = {}
    for figure in figures(results):
        top, bottom = (
            median(results.values(part, figure.name, system, figure.measure) or [0]) for part, system in (above, below)
        )
        if top > 0 and bottom > 0:
            found[figure] = top / bottom
    return found


def overall(results: Results) -> str:
    """Return sentences with the geometric mean, and the costs that miss their target."""
    ratios = _ratios(results, (PART, OURS), (PART, PEER))
    aimed = {figure: ratio for figure, ratio in ratios.items() if figure.load not in WITHOUT_TARGET}
    if not (counted := [ratio for figure, ratio in aimed.items() if figure not in APART]):
        return ""
    text = f"In the geometric mean of {len(counted)} figures, Meteora has {geometric_mean(counted):.2f} of etcd's cost."
    missed = [f"{figure} ({ratio:.2f})" for figure, ratio in aimed.items() if ratio > MOST_OF_ETCD]
    text += f" Above the target of {MOST_OF_ETCD:g} times etcd's cost: {'; '.join(missed) or 'none'}."
    lacking = [load for load in LOADS if all(figure.load != load for figure in figures(results))]
    lacking += [str(figure) for figure in figures(results) if figure not in ratios]
    return text + f" Without a ratio: {'; '.join(lacking)}." * bool(lacking)


def growth(results: Results) -> str:
    """Return a sentence with the costs that double from a tenth of the size, while etcd's don't."""
    ours, theirs = (_ratios(results, (PART, system), (TENTH_PART, system)) for system in (OURS, PEER))
    if not (compared := [figure for figure in ours if figure in theirs]):
        return ""
    doubled = [
        f"{figure} ({ours[figure]:.1f} times, etcd {theirs[figure]:.1f})"
        for figure in compared
        if ours[figure] >= 2 > theirs[figure]
    ]
    return (
        f"Of {len(compared)} figures, these double from a tenth of the size to the whole, while etcd's don't: "
        f"{'; '.join(doubled) or 'none'}."
    )
