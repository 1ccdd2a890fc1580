"""Leases come up when they are due: never before, and soon after, whatever signs come in."""

from random import Random

import pytest

from meteora.node.lease.times import SLOT_SECONDS, LeaseTimes
from meteora.state.keyspace.records import Lease

TICK_SECONDS = 0.05
EVERYTHING = 1_000_000


class Times(LeaseTimes):
    """Keeps the leases, too, as the state does."""

    def __init__(self, now=0.0):
        super().__init__(now)
        self.leases = {}

    def grant(self, lease, ttl_seconds, now=0.0, remaining_seconds=0):
        self.leases[lease] = Lease(ttl_seconds, remaining_seconds)
        self.begin(lease, self.leases[lease], now)

    def look(self, now, max_leases=EVERYTHING):
        return self.collect_due(self.leases, now, max_leases)

    def pass_time(self, start, end):
        """Tick from `start` to `end`. Return when each lease was over, and what was recorded when."""
        over, recorded = {}, []
        for tick in range(int(start / TICK_SECONDS), int(end / TICK_SECONDS) + 1):
            now = tick * TICK_SECONDS
            due = self.look(now)
            over |= dict.fromkeys(due.over, now)
            recorded += [(now, *each) for each in due.to_record]
        return over, recorded


@pytest.fixture
def times():
    return Times()


def is_soon_after(moment, due):
    return due <= moment <= due + SLOT_SECONDS + 2 * TICK_SECONDS


@pytest.mark.parametrize("seed", range(10))
def test_leases_are_over_one_ttl_after_their_last_sign(times, seed):
    random = Random(seed)
    now, due, over = 0.0, {}, {}
    for lease in range(200):
        ttl = random.randrange(1, 20)
        times.grant(lease, ttl)
        due[lease] = (ttl, float(ttl))
    while now < 60:
        now += TICK_SECONDS
        lease = random.randrange(200)
        ttl, end = due[lease]
        is_renewed = times.renew(lease, ttl, now)
        assert is_renewed == (end > now)
        if is_renewed:
            due[lease] = (ttl, now + ttl)
        over |= dict.fromkeys(times.look(now).over, now)
    assert len(over) > 100
    assert all(is_soon_after(moment, due[lease][1]) for lease, moment in over.items())
    assert all(due[lease][1] > now - 1 for lease in due.keys() - over.keys())


def test_remaining_time_is_recorded_when_the_owner_is_silent(times):
    times.grant(1, 10)
    over, recorded = times.pass_time(0, 12)
    assert [(round(moment), lease, seconds) for moment, lease, seconds in recorded] == [(4, 1, 6), (8, 1, 2)]
    assert is_soon_after(over[1], 10)


def test_owner_that_renews_after_a_third_causes_no_record(times):
    times.grant(1, 9)
    for start in range(0, 90, 3):
        assert times.pass_time(start, start + 3 - TICK_SECONDS) == ({}, [])
        assert times.renew(1, 9, start + 3)
    assert not times.is_recorded(1)


def test_long_lease_is_recorded_every_minute(times):
    times.grant(1, 3_600)
    _, recorded = times.pass_time(0, 130)
    assert [seconds for _, _, seconds in recorded] == [3_540, 3_480]


def test_lease_is_taken_over_with_its_remaining_time():
    times = Times(100.0)
    times.grant(1, 10, 100.0, 3)
    assert times.is_recorded(1)
    assert times.remaining_seconds(1, 101.0) == 2
    assert is_soon_after(times.pass_time(100, 105)[0][1], 103)


def test_step_is_bounded_and_the_next_one_goes_on(times):
    for lease in range(10):
        times.grant(lease, 1)
    steps = [times.look(5.0, 4) for _ in range(4)]
    assert [(len(step.over), step.has_more) for step in steps] == [(4, True), (4, True), (2, False), (0, False)]


def test_lease_that_was_removed_does_not_come_up(times):
    times.grant(1, 1)
    times.remove(1)
    times.remove(1)
    assert times.pass_time(0, 5) == ({}, [])
    assert len(times) == 0


def test_lease_that_is_granted_again_is_over_by_its_own_time(times):
    times.grant(1, 1)
    times.remove(1)
    times.grant(1, 5, 0.5)
    over, _ = times.pass_time(0.5, 10)
    assert is_soon_after(over[1], 5.5)
