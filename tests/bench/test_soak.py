"""The verdict of a soak on memory that rises and falls with the memtables."""

import pytest

from bench.soak.record import Record, Sample, verdict

SECONDS = 7_200


def record_of(extra_mib):
    samples = [
        Sample(second, node, 230 + second % 60 + extra_mib(second / 60), 50, 900)
        for second in range(0, SECONDS, 5)
        for node in (1, 2, 3)
    ]
    return Record(SECONDS, samples)


@pytest.mark.parametrize(
    "extra_mib",
    [lambda minute: min(minute, 50), lambda minute: 30 * (minute > 112)],
    ids=["caches fill in the first hour", "a memtable stays for some minutes"],
)
def test_bounded_memory_passes(extra_mib):
    assert not list(verdict(record_of(extra_mib)))


def test_slow_leak_fails():
    (complaint,) = verdict(record_of(lambda minute: 0.2 * minute))
    assert "rises by 0.20 MiB a minute" in complaint
