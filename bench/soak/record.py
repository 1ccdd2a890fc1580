"""The measurements of a soak, and the verdict on them."""

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from statistics import median
from typing import Any, Final

NODES: Final = 3

WARM_UP: Final = 0.5
"""The part of the run in which things may grow: caches, the log up to its bound, the first compactions."""

GROWTH: Final = 1.15
"""Highest ratio of the value at the end to that after the warm-up: medians of a quarter of the rest each."""

FLAT_MIB_PER_MINUTE: Final = 0.1
"""Highest slope of the first node's memory after the warm-up. `GROWTH` alone would miss a leak of 0.5 MiB a minute."""

MEASURES: Final = ("memory_mib", "handles", "disk_mib")


@dataclass(frozen=True)
class Sample:
    """The resources of one node at one moment."""

    second: float
    node: int
    memory_mib: float
    handles: int
    disk_mib: float


@dataclass
class Record:
    """All that a run showed."""

    seconds: float
    samples: list[Sample] = field(default_factory=list)
    kills: list[tuple[float, int]] = field(default_factory=list)
    transfers: list[float] = field(default_factory=list)
    requests_by_second: Counter[int] = field(default_factory=Counter)
    failed: list[str] = field(default_factory=list)
    wrong: list[str] = field(default_factory=list)
    keys_compared: int = 0
    visits: int = 0
    environment: dict[str, str] = field(default_factory=dict)

    def growth(self) -> dict[str, float]:
        """Of each measure of each node: how much of it is there at the end, to after the warm-up."""
        start, found = self.seconds * WARM_UP, {}
        quarter = (self.seconds - start) / 4
        for node in range(1, NODES + 1):
            mine = [each for each in self.samples if each.node == node]
            for measure in MEASURES:
                early = [getattr(each, measure) for each in mine if start <= each.second < start + quarter]
                late = [getattr(each, measure) for each in mine if each.second >= self.seconds - quarter]
                found[f"node {node} {measure}"] = median(late) / median(early)
        return found

    def memory_slope(self) -> float:
        """Return the MiB a minute that the first node, which is never killed, gains after the warm-up.

        Its memtables come and go with 64 MiB each. So this compares the least memory in the two halves of that time.
        """
        half = self.seconds * (1 - WARM_UP) / 2
        early, late = (
            min(each.memory_mib for each in self.samples if each.node == 1 and start <= each.second < start + half)
            for start in (self.seconds - 2 * half, self.seconds - half)
        )
        return (late - early) / (half / 60)


def verdict(record: Record) -> Iterator[str]:
    """Return the problems of a run."""
    yield from (f"wrong: {each}" for each in record.wrong[:10])
    yield from (f"failed: {each}" for each in record.failed[:10])
    for name, ratio in record.growth().items():
        if ratio > GROWTH:
            yield f"grows: {name} is {ratio:.2f} times what it was after the warm-up"
    if (slope := record.memory_slope()) > FLAT_MIB_PER_MINUTE:
        yield f"grows: the memory of node 1 rises by {slope:.2f} MiB a minute after the warm-up"


def summary(record: Record) -> dict[str, Any]:
    """The figures that the documentation states."""
    return {
        "seconds": record.seconds,
        "requests": sum(record.requests_by_second.values()),
        "requests that failed": len(record.failed),
        "reads compared": record.keys_compared,
        "wrong reads": len(record.wrong),
        "visits": record.visits,
        "kills": len(record.kills),
        "leadership moved": len(record.transfers),
        "at the end, to after the warm-up": {name: round(ratio, 3) for name, ratio in record.growth().items()},
        "MiB a minute at node 1, after the warm-up": round(record.memory_slope(), 3),
        **record.environment,
    }
