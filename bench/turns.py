"""Runs taken in turns: A B A B, so that what changes on the machine over the minutes changes for all.

Most parts begin each turn with a fresh cluster. Those on `bench.race` keep the clusters of all systems up.
"""

from collections.abc import Callable, Mapping

from bench.results import Measure, Sample

Turn = Callable[[], Sample]


def take_turns(turns: Mapping[str, Turn], rounds: int, say: Callable[[str], None]) -> dict[str, list[Sample]]:
    """Runs each system's turn once in each round, in their order. The samples of each system, in the rounds' order."""
    samples: dict[str, list[Sample]] = {system: [] for system in turns}
    for number in range(1, rounds + 1):
        for system, turn in turns.items():
            sample = turn()
            samples[system].append(sample)
            say(f"round {number} of {rounds}, {system}: {told(sample)}")
    return samples


def told(sample: Sample) -> str:
    """Return the headline figures of a turn."""
    return "; ".join(
        f"{load}, {what.name}: {value:,.2f} {what.unit}".rstrip()
        for (load, what), value in sample.items()
        if is_headline(what)
    )


def is_headline(measure: Measure) -> bool:
    """Whether it is shown while a run is on; all are in the report."""
    return measure.name not in ("p99", "p99.9")
