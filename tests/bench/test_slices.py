from bench.figures import paired_ratio


def test_interval_of_forty_pairs_is_that_of_the_sign_test() -> None:
    assert paired_ratio(range(80, 0, -2), [2] * 40) == (20.5, 14, 27)
