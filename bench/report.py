"""The results as tables in Markdown, which read as text too: targets first, then every series beside its peers.

Pure. A cell is the median of the rounds, with the lowest and the highest in brackets; a ratio is of the medians, with
those of the rounds in brackets. Nothing is left out, whoever is ahead.
"""

import math
from collections.abc import Iterable, Iterator, Mapping, Sequence

from bench import request_shapes, shapes, slices, wide
from bench.figures import Summary, advantage, is_tie, paired_ratio, ratio, summary
from bench.results import BASELINE, CPU, OF_BASELINE, OF_PLAIN, OURS, PEER, THROUGHPUT, Measure, Results, Series
from bench.targets import OF_BASELINE as LEAST_OF_BASELINE
from bench.targets import TARGETS
from bench.wide import costs


def markdown(results: Results) -> str:
    """The whole report."""
    parts = list(dict.fromkeys(each.part for each in results.series))
    sections = [_targets_section(results), *(_section(results, part) for part in parts), _circumstances(results)]
    return "\n\n".join(section for section in sections if section) + "\n"


def _targets_section(results: Results) -> str:
    rows = [
        (
            target.name,
            *(number(target.measure.figure(each)) for each in values),
            times(advantage(target.measure, *values)),
            target.limit_text,
            "met" if target.is_met(*values) else "**missed**",
        )
        for target in TARGETS
        if (values := target.values(results))
    ]
    titles = ("", OURS, "the other", "times as good", "target", "")
    return f"### Targets\n\n{table(titles, rows)}" if rows else ""


def _section(results: Results, part: str) -> str:
    if part == shapes.PART:
        return _shapes_section(results)
    ours = [each for each in results.series if each.part == part]
    if part == slices.PART:
        return _slices_section(ours)
    systems = list(dict.fromkeys(each.system for each in ours))
    rows = [_row(load, what, by_system, systems) for (load, what), by_system in _side_by_side(ours).items()]
    titles = ("", "", *systems, *[f"{OURS} / {BASELINE}"] * (BASELINE in systems), f"{OURS} / {PEER}", "ahead")
    notes = [costs.overall(results), costs.growth(results)] if part == wide.PART else []
    return "\n\n".join(filter(None, [f"### {part[0].upper()}{part[1:]}", table(titles, rows), *notes, origins(ours)]))


def origins(series: Iterable[Series]) -> str:
    """Return a sentence with the builds and days of some figures, and the numbers of their turns."""
    turns: dict[str, set[int]] = {}
    for each in series:
        if each.origin:
            turns.setdefault(each.origin, set()).add(len(each.values))
    runs = [
        f"{' or '.join(map(str, sorted(counts)))} run{'s' * (counts != {1})} of {origin}"
        for origin, counts in turns.items()
    ]
    return f"From {'; '.join(runs)}." if runs else ""


def _shapes_section(results: Results) -> str:
    measured = _side_by_side(each for each in results.series if each.part == shapes.PART)
    relative = [what for what in (OF_BASELINE, OF_PLAIN) if any(what == each for _, each in measured)]
    rows = []
    for name in request_shapes.NAMES:
        for load in (shapes.load_name(name, has_token=has_token) for has_token in (False, True)):
            if by_system := measured.get((load, CPU)):
                of_etcd = ratio(by_system[OURS], by_system[PEER]).median
                others = {
                    what: summary(found[OURS]).median for what in relative if (found := measured.get((load, what)))
                }
                cells = [_cell(summary(by_system[system])) for system in (OURS, PEER)]
                ratios = [f"{others[what]:.2f}" if what in others else "" for what in relative]
                rows.append((load, *cells, f"{of_etcd:.2f}", *ratios, _verdict(name, of_etcd, others[OF_PLAIN])))
    others_names = ["baseline" if what is OF_BASELINE else "plain form" for what in relative]
    titles = ("", OURS, PEER, *(f"{OURS} / {other}" for other in (PEER, *others_names)), "targets")
    targets = f"at most {shapes.MOST_OF_ETCD:g} x {PEER} and {shapes.MOST_OF_PLAIN:g} x the plain form"
    return f"### Shapes\n\n{CPU.name}, {CPU.unit}. Targets for small requests: {targets}.\n\n{table(titles, rows)}"


def _slices_section(series: Sequence[Series]) -> str:
    rows = []
    for (load, what), found in _side_by_side(series).items():
        paired = paired_ratio(found[OURS], found[BASELINE])
        verdict = "" if what != THROUGHPUT else "met" if paired.median >= LEAST_OF_BASELINE else "**missed**"
        cells = (_cell(each) for each in (summary(found[OURS]), summary(found[BASELINE]), paired))
        rows.append((load, f"{what.name}, {what.unit}", *cells, verdict))
    titles = ("", "", OURS, BASELINE, "median ratio (95 % interval)", f"at least {LEAST_OF_BASELINE:g} x")
    return f"### {slices.PART.capitalize()}\n\n{table(titles, rows)}\n\n{origins(series)}"


def _verdict(name: str, of_etcd: float, of_plain: float) -> str:
    if all(each.is_large for each in request_shapes.drawn_from(name)):
        return ""
    return "met" if of_etcd <= shapes.MOST_OF_ETCD and of_plain <= shapes.MOST_OF_PLAIN else "**missed**"


def _side_by_side(series: Iterable[Series]) -> Mapping[tuple[str, Measure], Mapping[str, Sequence[float]]]:
    found: dict[tuple[str, Measure], dict[str, Sequence[float]]] = {}
    for each in series:
        found.setdefault((each.workload, each.measure), {})[each.system] = each.values
    return found


def _row(load: str, what: Measure, by_system: Mapping[str, Sequence[float]], systems: Sequence[str]) -> tuple[str, ...]:
    cells = [_cell(summary(by_system[system])) if system in by_system else "" for system in systems]
    if BASELINE in systems:
        cells.append(_compared(what, by_system, BASELINE)[0])
    return (load, f"{what.name}, {what.unit}".removesuffix(", "), *cells, *_compared(what, by_system, PEER))


def _compared(what: Measure, by_system: Mapping[str, Sequence[float]], other: str) -> tuple[str, str]:
    ours, theirs = by_system.get(OURS, ()), by_system.get(other, ())
    if not ours or not theirs or 0 in theirs:
        return "", ""
    return _cell(ratio(ours, theirs)), winner(what, ours, theirs)


def winner(what: Measure, ours: Sequence[float], theirs: Sequence[float]) -> str:
    """Return the system that is ahead, or "tie"."""
    return "tie" if is_tie(what, ours, theirs) else "Meteora" if advantage(what, ours, theirs) > 1 else PEER


def times(factor: float) -> str:
    """Return a ratio as text; a dash if one of its figures is zero."""
    return f"{factor:.2f}" if 0 < factor < math.inf else "-"


def _cell(values: Summary) -> str:
    if values.lowest == values.highest:
        return number(values.median)
    return f"{number(values.median)} ({number(values.lowest)} to {number(values.highest)})"


def number(value: float) -> str:
    """With about three digits that mean something."""
    if value == round(value) or abs(value) >= 100:
        return f"{value:,.0f}"
    return f"{value:.1f}" if abs(value) >= 10 else f"{value:.2f}"


def _circumstances(results: Results) -> str:
    lines = [f"### Where and with what the latest run was made\n\n{table(('', ''), results.machine.items())}"]
    lines += [table(("settings", ""), results.settings.items()), table(("version of", ""), results.versions.items())]
    return "\n\n".join(lines)


def table(titles: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """A table in Markdown whose columns are as wide as their widest cell, so that it can be read as it is."""
    cells = [list(titles), *([cell.replace("|", "\\|") for cell in row] for row in rows)]
    widths = [max(3, *map(len, column)) for column in zip(*cells, strict=True)]
    lines = list(_lines(cells, widths))
    rule = f"|{'|'.join('-' * (width + 2) for width in widths)}|"
    return "\n".join([lines[0], rule, *lines[1:]])


def _lines(rows: Iterable[Sequence[str]], widths: Sequence[int]) -> Iterator[str]:
    for row in rows:
        yield f"| {' | '.join(cell.ljust(width) for cell, width in zip(row, widths, strict=True))} |"
