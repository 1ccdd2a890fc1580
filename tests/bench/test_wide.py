"""The wide loads on real nodes, and the sums of their figures."""

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest

from bench import meteora_system, wide
from bench.calls import LoadFailed
from bench.plan import QUICK, Bench
from bench.results import UNIT_CPU, Results
from bench.wide import costs
from bench.wide.costs import Figure
from bench.wide.link import REVOKE
from bench.wide.trial import Trial

PAGES, CHURNED, IDLE = (Figure(f"{load}: a unit", UNIT_CPU) for load in ("pages", "churned", "idle"))


@pytest.fixture
def bench(tmp_path: Path, free_port: Callable[[], int], monkeypatch: pytest.MonkeyPatch) -> Bench:
    monkeypatch.setattr(meteora_system, "free_port", free_port)
    return Bench(replace(QUICK, systems=("meteora",)), tmp_path, Results({}, {}, {}))


def run(bench: Bench, *loads: str) -> None:
    wide.run(replace(bench, plan=replace(bench.plan, loads=loads)), is_tenth=False)


def measured(results: Results) -> set[str]:
    return {each.load for each in costs.figures(results)}


@pytest.mark.long
@pytest.mark.parametrize("load", wide.LOADS)
def test_nodes_answer_a_load_as_it_expects(bench: Bench, load: str) -> None:
    run(bench, load)
    assert measured(bench.results) == {load}


@pytest.mark.long
def test_each_load_is_saved_although_one_fails(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    async def refused(trial: Trial, size: int) -> None:
        await trial.link.call(REVOKE, ID=1)

    monkeypatch.setitem(wide.LOADS, "refused", wide.Load(refused, 1))
    saved: list[set[str]] = []
    with pytest.raises(LoadFailed, match=r"refused: .*lease not found"):
        run(replace(bench, save=lambda: saved.append(measured(bench.results))), "waiters", "refused", "backlog")
    assert saved == [{"waiters"}, {"waiters", "backlog"}]


def beside_etcd(ratios: dict[Figure, float]) -> Results:
    results = Results({}, {}, {})
    results.add(wide.PART, {"meteora": [ratios], "etcd": [dict.fromkeys(ratios, 1.0)]})
    return results


def test_mean_leaves_out_idle_and_the_figures_apart() -> None:
    results = beside_etcd({PAGES: 2, CHURNED: 0.125, IDLE: 9, **dict.fromkeys(costs.APART, 40)})
    assert "mean of 2 figures, Meteora has 0.50 of" in costs.overall(results)


def test_figure_apart_from_the_mean_still_has_its_target() -> None:
    results = beside_etcd({PAGES: 1.5, IDLE: 9, costs.APART[0]: 40})
    assert f"cost: {costs.APART[0]} (40.00)." in costs.overall(results)


def test_loads_and_figures_without_a_ratio_are_named() -> None:
    assert costs.overall(beside_etcd({PAGES: 1, CHURNED: -1})).endswith(f"; wear; {CHURNED}.")


def test_cost_that_doubles_on_etcd_too_is_not_named() -> None:
    results = beside_etcd({PAGES: 2, CHURNED: 2})
    results.add(wide.TENTH_PART, {"meteora": [{PAGES: 1, CHURNED: 1}], "etcd": [{PAGES: 1, CHURNED: 0.5}]})
    assert costs.growth(results).endswith(f"don't: {PAGES} (2.0 times, etcd 1.0).")
