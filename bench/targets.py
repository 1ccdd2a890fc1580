"""The targets of Meteora, as ratios to another system in the same run; the report says if they are met.

Pure.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial
from statistics import median
from typing import Final

from bench import shared_state
from bench.pysyncobj_system import TUNINGS
from bench.results import DISK, DURATION, LONGEST, MEMORY, P50, P99, THROUGHPUT, Measure, Results
from bench.workloads import coordination, kubernetes


@dataclass(frozen=True, slots=True)
class Target:
    """A limit of our median over another system's: at least if more is better, at most otherwise."""

    part: str
    load: str
    measure: Measure
    limit: float
    other: str = "etcd"

    @property
    def name(self) -> str:
        """The load and the measure, in words."""
        name = self.load if self.measure is THROUGHPUT else f"{self.load}: {self.measure.name}"
        return name if self.other == "etcd" else f"{self.part}: {name}, against {self.other}"

    def reached(self, results: Results) -> float | None:
        """Return the ratio; None if either was not measured."""
        ours, theirs = (
            results.values(self.part, self.load, system, self.measure) for system in ("meteora", self.other)
        )
        return median(ours) / median(theirs) if ours and theirs else None

    def is_met(self, reached: float) -> bool:
        """Return whether this will do."""
        return reached >= self.limit if self.measure.higher_is_better else reached <= self.limit

    @property
    def limit_text(self) -> str:
        """The limit, in words."""
        return f"{'at least' if self.measure.higher_is_better else 'at most'} {self.limit:g} x"


def _targets() -> Iterator[Target]:
    yield from (Target(coordination.PART, load, THROUGHPUT, 2) for load in coordination.SMALL)
    yield Target(coordination.PART, coordination.HAND_OVERS, THROUGHPUT, 1.5)
    yield Target(coordination.PART, coordination.LONE_PUT, P50, 1.2)
    target = partial(Target, kubernetes.PART)
    yield target(kubernetes.UPDATES[64], THROUGHPUT, 1.5)
    yield from (target(kubernetes.delay_of(load), P99, 1) for load in kubernetes.UPDATES.values())
    yield target(kubernetes.CATCH_UP, DURATION, 1)
    reads = kubernetes.LISTS, kubernetes.PAST_LISTS, kubernetes.COUNTS, kubernetes.FIRST_COUNTS, kubernetes.COLD_GETS
    yield from (target(load, THROUGHPUT, 1) for load in reads)
    yield from (target(load, P50, 1) for load in (kubernetes.BESIDE_DELETED, kubernetes.OVER_DELETED))
    yield from (target(kubernetes.get_beside(load), P50, 1) for load in kubernetes.HEAVY)
    yield target(kubernetes.LARGE_DELETE, LONGEST, 1)
    yield target(kubernetes.SIZE, MEMORY, 0.4)
    yield target(kubernetes.SIZE, DISK, 0.7)
    shared = partial(Target, shared_state.PART)
    yield shared(shared_state.BUSY.name, THROUGHPUT, 20, "update")
    yield from (shared(shared_state.BUSY.name, THROUGHPUT, 1, other) for other in TUNINGS)
    yield shared(shared_state.SINGLE.name, THROUGHPUT, 1, "update")


TARGETS: Final = tuple(_targets())
