"""Rewrites the tables of docs/performance.md and the README from results: `python -m bench.tables JSON...`.

A later file replaces the loads of an earlier one, so one part can be run again. A load without figures has no row.
"""

import argparse
import re
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from bench import flood, latency, machine
from bench.figures import advantage
from bench.report import number, times, winner
from bench.results import (
    DISK,
    DURATION,
    FAILURES,
    LONGEST,
    MEMORY,
    OURS,
    P50,
    P99,
    PEER,
    THROUGHPUT,
    Measure,
    Results,
    from_json,
)
from bench.workloads import coordination, kubernetes, settings

ROOT: Final = Path(__file__).resolve().parent.parent
PAGES: Final = (ROOT / "README.md", ROOT / "docs" / "performance.md")

_BLOCK: Final = re.compile(r"(<!-- bench\.tables: (?P<name>\w+) -->\n).*?(<!-- end -->)", re.DOTALL)
_UNITS: Final = {THROUGHPUT: "/s", P99: " ms, p99", FAILURES: ""}


class Row(NamedTuple):
    """One load. `title` is for readers who don't know the part."""

    part: str
    load: str
    measure: Measure
    title: str = ""


def _calls(part: str) -> list[Row]:
    return [Row(part, name, load.measure) for name, load in latency.LOADS.items()]


def _floods() -> Iterable[Row]:
    for name in flood.FLOODS:
        yield from (Row(flood.PART, flood.beside(call, name), P50) for call in flood.CALLS)
        yield Row(flood.PART, flood.beside(flood.ALL_CALLS, name), LONGEST, f"longest quiet call beside {name}")
        yield Row(flood.PART, flood.beside(flood.ALL_CALLS, name), FAILURES, f"failed quiet calls beside {name}")
        yield Row(flood.PART, name, THROUGHPUT, f"puts of the flood of {name}")


def _kubernetes(load: str, measure: Measure = THROUGHPUT, title: str = "") -> Row:
    return Row(kubernetes.PART, load, measure, title)


_SMALL_FLOOD: Final = next(iter(flood.FLOODS))
_BURSTS: Final = [Row(coordination.PART, load, THROUGHPUT, f"{load}, 256 at a time") for load in coordination.SMALL]
_SIZES: Final = [
    _kubernetes(kubernetes.SIZE, MEMORY, "memory of a node with the Kubernetes objects"),
    _kubernetes(kubernetes.SIZE, DISK, "disk of a node with the Kubernetes objects"),
]

TABLES: Final = {
    "summary": [
        *_BURSTS[:2],
        *(row for row in _calls(latency.PART) if row.load in (latency.LEADER_PUT, latency.EVENT, latency.MUTEX)),
        Row(latency.DELAYED_PART, latency.LEADER_PUT, P50, "lone put with round trips of 1 ms and fsyncs of 2 ms"),
        Row(flood.PART, flood.beside("get", _SMALL_FLOOD), P50),
        _kubernetes(kubernetes.UPDATES[64], title="Kubernetes: updates, 64 writers"),
        _kubernetes(kubernetes.LISTS, title="Kubernetes: pages of 500 objects"),
        _kubernetes(kubernetes.FIRST_COUNTS, title="Kubernetes: first counts of a range"),
        _kubernetes(kubernetes.CATCH_UP, DURATION, "Kubernetes: a watch catches up 2,000 events"),
        *_SIZES,
    ],
    "latency": _calls(latency.PART),
    "delayed": _calls(latency.DELAYED_PART),
    "flood": list(_floods()),
    "bursts": [
        *_BURSTS,
        Row(coordination.PART, coordination.KEEPALIVES, THROUGHPUT, "batches of 100 keepalives"),
        Row(coordination.PART, "a node", MEMORY, "memory of a node with the leases"),
        Row(settings.PART, settings.GETS, THROUGHPUT),
        Row(settings.PART, settings.RANGES, THROUGHPUT),
        Row(settings.PART, settings.CHANGES, P50, "delay of a change to 200 watches, beside gets"),
    ],
    "kubernetes": [
        _kubernetes(kubernetes.FILL, title="transactions of 100 new objects"),
        *map(_kubernetes, kubernetes.UPDATES.values()),
        _kubernetes(kubernetes.delay_of(kubernetes.UPDATES[300]), P99, "delay of a watch under 300 writers"),
        _kubernetes(kubernetes.CATCH_UP, DURATION),
        *map(_kubernetes, (kubernetes.COLD_GETS, kubernetes.LISTS, kubernetes.PAST_LISTS, kubernetes.FIRST_COUNTS)),
        _kubernetes(kubernetes.COUNTS, title="repeated counts of a range"),
        *(_kubernetes(kubernetes.get_beside(load), P50) for load in (kubernetes.UPDATES[64], kubernetes.LISTS)),
        _kubernetes(kubernetes.LARGE_DELETE, LONGEST, "longest put during a delete of half of the objects"),
        *(_kubernetes(load, P50) for load in (kubernetes.BESIDE_DELETED, kubernetes.OVER_DELETED)),
        *_SIZES,
    ],
}


def table(rows: Iterable[Row], results: Results) -> str:
    """Return a table in which a higher ratio is better in every row."""
    lines = []
    for part, load, measure, title in rows:
        ours, theirs = (results.values(part, load, system, measure) for system in (OURS, PEER))
        if ours and theirs:
            unit = _UNITS.get(measure, f" {measure.unit}")
            figures = (number(measure.figure(each)) + unit for each in (ours, theirs))
            cells = (title or load, *figures, times(advantage(measure, ours, theirs)), winner(measure, ours, theirs))
            lines.append(f"| {' | '.join(cells)} |")
    head = ["| load | Meteora | etcd | times as good | ahead |", "|---|--:|--:|--:|---|"]
    return "\n".join(head + lines) if lines else "These results do not have this part."


def _source(names: Sequence[str], runs: Sequence[Results]) -> str:
    first = runs[0]
    is_idle = all(run.machine.get(machine.BEGAN, "").startswith(machine.IDLE) for run in runs)
    turns = max(len(each.values) for each in first.series)
    return (
        f"Three nodes with mutual TLS beside etcd {first.versions[PEER].removeprefix('etcd Version: ')}, "
        f"on one machine ({first.machine['processor']}) that was {'' if is_idle else '**not** '}idle at the start. "
        f"Figures are medians of {turns} turns, from {', '.join(f'`{name}`' for name in names)}."
    )


def rewritten(page: str, paths: Sequence[Path]) -> str:
    """Return a page with its generated blocks made from the results in these files, which are in the repository."""
    runs = [from_json(path.read_text()) for path in paths]
    if len({run.versions[PEER] for run in runs}) > 1:
        raise ValueError("these results are of different versions of etcd")
    merged = Results({}, {}, {}, [each for run in runs for each in run.series])
    blocks = {name: table(rows, merged) for name, rows in TABLES.items()}
    blocks["source"] = _source([str(path.resolve().relative_to(ROOT)) for path in paths], runs)
    return _BLOCK.sub(lambda found: f"{found[1]}\n{blocks[found['name']]}\n\n{found[3]}", page)


def main() -> None:
    """Rewrite the pages."""
    parser = argparse.ArgumentParser(prog="python -m bench.tables", description=__doc__)
    parser.add_argument("results", nargs="+", type=Path, metavar="JSON", help="files in bench/results")
    paths = parser.parse_args().results
    for page in PAGES:
        try:
            page.write_text(rewritten(page.read_text(), paths))
        except (OSError, ValueError) as error:
            parser.error(str(error))


if __name__ == "__main__":
    main()
