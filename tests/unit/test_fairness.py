"""The order in a fair queue, and the refusals at a limit."""

from collections import Counter
from random import Random

import pytest

from meteora.fairness import FairQueue, Holdings, is_admitted

LIMIT, RESERVE = 800, 100


def queue_of(*items):
    """Return a queue of items that begin with their client and their cost."""
    queue = FairQueue(lambda item: item[:2])
    queue.extend(list(items))
    return queue


def serve(queue, count):
    served = queue.in_order()[:count]
    queue.remove_first(len(served))
    return served


def test_items_keep_their_order_while_all_are_served_at_once():
    items = [("a", 1), ("a", 1), ("b", 1)]
    assert serve(queue_of(*items), 3) == items


def test_newcomer_goes_before_all_that_were_left_over():
    queue = queue_of(*[(client, 500) for client in "abcd" for _ in range(100)])
    for newcomer in range(20):
        serve(queue, 3)
        queue.add((newcomer, 1))
        assert serve(queue, 1) == [(newcomer, 1)]


def test_clients_are_served_the_same_cost():
    queue = queue_of(*[("large", 10)] * 100, *[("small", 1)] * 1000)
    queue.arrange()
    assert Counter(client for _ in range(11) for client, _ in serve(queue, 10)) == {"large": 10, "small": 100}


def test_client_that_always_comes_back_starves_no_other():
    queue = queue_of(*[("flood", 10)] * 10)
    queue.arrange()
    served = []
    for _ in range(30):
        if ("lone", 1) not in queue.items():
            queue.add(("lone", 1))
        served += serve(queue, 1)
    assert served.count(("flood", 10)) == 3


def test_clients_that_the_queue_forgets_starve_no_other():
    queue = queue_of(("large", 10), ("large", 10))
    queue.arrange()
    for _ in range(15):
        queue.extend([(client, 1) for client in "abcde"])
        serve(queue, 5)
    assert ("large", 10) not in queue.items()


def test_items_that_are_added_first_go_before_a_newcomer():
    queue = queue_of(("a", 1))
    queue.add_first([("b", 9), ("b", 8)])
    queue.add(("c", 1))
    assert serve(queue, 4) == [("b", 9), ("b", 8), ("a", 1), ("c", 1)]


def test_queue_forgets_clients_that_have_gone():
    queue = queue_of(*[("flood", 1000)] * 10)
    queue.arrange()
    for client in range(1000):
        queue.add((client, 1))
        serve(queue, 1)
    assert len(queue._next_starts) <= 2 * queue.count


@pytest.mark.parametrize("seed", range(20))
def test_each_kept_item_is_served_once_and_in_its_clients_order(seed):
    random, queue, added, served = Random(seed), queue_of(), [], []
    for step in range(100):
        for _ in range(random.randrange(6)):
            added.append((random.randrange(8), random.randint(1, 50), len(added)))
            queue.add(added[-1])
        served += serve(queue, random.randrange(6))
        if step % 10 == 0:
            queue.keep(lambda item: item[2] % 7 > 0)
    served += serve(queue, queue.count)
    for client in range(8):
        assert [item for item in served if item[0] == client and item[2] % 7] == [
            item for item in added if item[0] == client and item[2] % 7
        ]


def test_client_that_holds_the_most_is_refused_first():
    assert is_admitted(LIMIT, LIMIT, held=LIMIT - 1)
    assert not is_admitted(LIMIT, LIMIT + 1, held=LIMIT)
    assert is_admitted(LIMIT, LIMIT + RESERVE, held=0)
    assert not is_admitted(LIMIT, LIMIT + RESERVE + 1, held=0)


def test_several_floods_leave_some_of_the_reserve():
    pending = [("first", 1)] * LIMIT
    holdings = Holdings(lambda: pending)
    for client in ["first", "second", "third", "fourth"] * LIMIT:
        if holdings.admit(client, 1, LIMIT, len(pending) + 1):
            pending.append((client, 1))
    assert Counter(client for client, _ in pending) == {"first": LIMIT, "second": 25, "third": 25, "fourth": 25}
    assert holdings.admit("quiet", 1, LIMIT, len(pending) + 1)


def test_requests_that_have_ended_count_until_the_next_tick():
    holdings = Holdings(lambda: [("flood", LIMIT)])
    assert [holdings.admit("quiet", 60, LIMIT, LIMIT + 60) for _ in range(2)] == [True, False]
    holdings.forget()
    assert holdings.admit("quiet", 60, LIMIT, LIMIT + 60)
