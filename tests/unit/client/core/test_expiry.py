"""The leases that keys with a time to live share."""

from random import Random

import pytest

from meteora.client.core.expiry import MAX_KEYS, SharedLease, SharedLeases, lease_seconds


@pytest.mark.parametrize("ttl_seconds", [0.001, 1, 1.01, 31.9, 60, 63.5, 64, 64.1, 300, 3600, 86_401, 1e9])
def test_lease_is_late_by_2_seconds_or_a_16th_at_most(ttl_seconds):
    assert 1 <= lease_seconds(ttl_seconds) - ttl_seconds < max(2, ttl_seconds / 16)


def test_many_puts_need_few_leases_and_none_is_early():
    random, leases, granted = Random(1), SharedLeases(), 0
    for number in range(20_000):
        now, ttl_seconds = number / 5_000, random.uniform(55, 65)
        if (lease := leases.take(ttl_seconds, 1, now)) is None:
            granted += 1
            lease = SharedLease(granted, 1, now + lease_seconds(ttl_seconds))
            leases.add(ttl_seconds, lease)
        assert lease.ends_at >= now + ttl_seconds + 0.5
    assert granted < 200


def test_lease_takes_a_bounded_number_of_keys():
    leases = SharedLeases()
    leases.add(60, SharedLease(7, 1, 61))
    assert 1 + sum(leases.take(60, 1, 0) is not None for _ in range(2 * MAX_KEYS)) == MAX_KEYS


def test_lease_of_another_cluster_is_not_used():
    leases = SharedLeases()
    leases.add(60, SharedLease(7, 1, 61))
    assert leases.take(60, 2, 0) is None
