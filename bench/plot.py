"""The results as a picture that fits a screen: each target with its peer, and the timeline of the steady load."""

import math
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

import matplotlib as mpl

mpl.use("Agg")
from matplotlib import pyplot as plt

from bench.figures import advantage
from bench.results import Results, Timeline
from bench.targets import TARGETS, Target

COLOURS: Final = {"meteora": "#0b7285", "etcd": "#adb5bd", "baseline": "#495057", "behind": "#e8590c"}
BAR_INCHES: Final = 0.28
BASE_INCHES: Final = 1.2
TIMELINE_INCHES: Final = 2.6
WIDTH_INCHES: Final = 9.0


def save(results: Results, path: Path) -> None:
    """Writes a PNG. Nothing if there is nothing to show."""
    ratios = [(each, advantage(each.measure, *values)) for each in TARGETS if (values := each.values(results))]
    reached = [(target, ratio) for target, ratio in ratios if 0 < ratio < math.inf]
    heights = [BASE_INCHES + BAR_INCHES * len(reached)] if reached else []
    heights += [TIMELINE_INCHES] if results.timelines else []
    if not heights:
        return
    figure, axes = plt.subplots(
        len(heights), figsize=(WIDTH_INCHES, sum(heights)), height_ratios=heights, squeeze=False, layout="constrained"
    )
    if reached:
        _draw_targets(axes[0, 0], reached)
    if results.timelines:
        _draw_timelines(axes[-1, 0], results.timelines)
    figure.savefig(path, dpi=110)
    plt.close(figure)


def _draw_targets(panel: Any, reached: Sequence[tuple[Target, float]]) -> None:
    for place, (_, ratio) in enumerate(reached):
        panel.barh(place, ratio - 1, left=1, height=0.7, color=COLOURS["meteora" if ratio >= 1 else "behind"])
        panel.text(max(ratio, 1), place, f"  {ratio:.2f}", va="center", fontsize=8)
    panel.set_xscale("log")
    panel.set_xticks([0.25, 0.5, 1, 2, 4, 8, 16], ["1/4", "1/2", "1", "2", "4", "8", "16"])
    panel.minorticks_off()
    panel.axvline(1, color="black", linewidth=0.8)
    panel.set_yticks(range(len(reached)), [target.name for target, _ in reached], fontsize=8)
    panel.set_ylim(len(reached) - 0.4, -0.6)
    panel.margins(x=0.1)
    panel.set_xlabel("times as good as the other system, etcd if none is named", fontsize=8)


def _draw_timelines(panel: Any, timelines: Sequence[Timeline]) -> None:
    for each in timelines:
        panel.plot(each.requests_in_second, color=COLOURS[each.system], label=each.system, linewidth=1)
    panel.set_ylim(bottom=0)
    panel.set_xlabel(f"seconds of {timelines[0].workload}")
    panel.set_ylabel("requests/s")
    panel.legend(fontsize=7)
