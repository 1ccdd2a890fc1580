import pytest

from bench.figures import advantage, is_tie, percentile, ratio, summary
from bench.results import FAILURES, P50, THROUGHPUT


def test_a_summary_is_the_median_between_the_lowest_and_the_highest() -> None:
    assert summary([5.0, 1.0, 3.0]) == (3.0, 1.0, 5.0)


@pytest.mark.parametrize(("percent", "expected"), [(50, 50), (99, 99), (99.9, 100), (100, 100), (0, 1)])
def test_a_percentile_is_the_lowest_value_that_so_many_do_not_exceed(percent: float, expected: int) -> None:
    assert percentile(range(1, 101), percent) == expected


def test_the_percentile_of_one_value_is_that_value() -> None:
    assert percentile([7.0], 99.9) == 7.0


@pytest.mark.parametrize("call", [lambda: summary([]), lambda: percentile([], 50)])
def test_nothing_has_neither_a_summary_nor_a_percentile(call: object) -> None:
    assert callable(call)
    with pytest.raises(ValueError, match="no "):
        call()


def test_a_ratio_is_of_the_medians_and_its_spread_of_the_rounds() -> None:
    assert ratio([10.0, 40.0, 30.0], [10.0, 20.0, 60.0]) == (30 / 20, 0.5, 2.0)


def test_advantage_is_above_one_for_the_better_system() -> None:
    assert advantage(THROUGHPUT, [4.0], [2.0]) == advantage(P50, [2.0], [4.0]) == 2


def test_no_failures_on_either_side_are_a_tie() -> None:
    assert is_tie(FAILURES, [0, 0], [0, 0])


@pytest.mark.parametrize(("ours", "expected"), [([2, 2, 2, 2, 0.5], False), ([2, 2, 2, 0.5, 0.5], True)])
def test_rounds_that_disagree_make_a_tie(ours: list[float], expected: bool) -> None:
    assert is_tie(THROUGHPUT, ours, [1.0] * 5) == expected
