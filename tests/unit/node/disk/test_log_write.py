import logging

import pytest

from meteora.node.disk.log_write import SLOW_DISK_BYTES_PER_SECOND, SLOW_DISK_SECONDS, LogWrite
from meteora.observability.histogram import DISK_SECONDS, Histogram
from meteora.raft import Entry

LATE = SLOW_DISK_SECONDS + 0.1


class Clock:
    def __init__(self) -> None:
        self.now = 10.0

    def __call__(self) -> float:
        return self.now


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
def write(clock: Clock) -> LogWrite:
    return LogWrite(Histogram(DISK_SECONDS), clock)


@pytest.fixture
def log(caplog: pytest.LogCaptureFixture) -> pytest.LogCaptureFixture:
    caplog.set_level(logging.INFO, "meteora.node")
    return caplog


def test_a_quick_write_is_not_logged(write: LogWrite, clock: Clock, log: pytest.LogCaptureFixture) -> None:
    write.begin()
    clock.now += SLOW_DISK_SECONDS
    assert write.slow_seconds() == 0.0
    write.end()
    assert (log.records, write.is_in_progress) == ([], False)


def test_a_write_that_does_not_end_is_logged_once(write: LogWrite, clock: Clock, log: pytest.LogCaptureFixture) -> None:
    write.begin()
    for _ in range(2):
        clock.now += LATE
        assert write.slow_seconds() == write.seconds == clock.now - 10.0
    assert [record.levelname for record in log.records] == ["WARNING"]


def test_the_end_of_a_slow_write_is_a_warning_unless_one_was_logged(
    write: LogWrite, clock: Clock, log: pytest.LogCaptureFixture
) -> None:
    write.begin()
    clock.now += LATE
    write.end()
    write.begin()
    clock.now += LATE
    write.slow_seconds()
    write.end()
    assert [record.levelname for record in log.records] == ["WARNING", "WARNING", "INFO"]


def test_a_long_write_may_take_longer(write: LogWrite, clock: Clock, log: pytest.LogCaptureFixture) -> None:
    write.begin([Entry(1, 1, bytes(2 * SLOW_DISK_BYTES_PER_SECOND))])
    clock.now += LATE + 1.8
    assert write.slow_seconds() == 0.0
    write.end()
    assert log.records == []
    write.begin([Entry(1, 1, bytes(2 * SLOW_DISK_BYTES_PER_SECOND))])
    clock.now += LATE + 2.1
    assert SLOW_DISK_SECONDS < write.slow_seconds() < LATE + 0.2


def test_a_write_that_has_ended_is_never_slow(write: LogWrite, clock: Clock) -> None:
    write.begin()
    write.end()
    clock.now += 100.0
    assert write.slow_seconds() == write.seconds == 0.0


def test_the_duration_of_each_write_is_counted(clock: Clock) -> None:
    durations = Histogram(DISK_SECONDS)
    write = LogWrite(durations, clock)
    for _ in range(3):
        write.begin()
        write.end()
    assert sum(durations.counts) == 3
