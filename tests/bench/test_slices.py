from bench.slices import median_with_interval


def test_interval_of_forty_values_is_that_of_the_sign_test() -> None:
    assert median_with_interval([*range(40, 0, -1)]) == "20.50 (14.00 to 27.00)"
