"""Overlapping ranges of a transaction, against sets of keys."""

from itertools import combinations, product
from random import Random

from meteora.state.keyspace.covered import Covered
from meteora.state.keyspace.records import latest_key
from meteora.state.keyspace.transaction import FROM_KEY, Delete, Put, Transaction, is_in_range, may_change_twice

KEYS = sorted(bytes(each) for length in (1, 2) for each in product(b"\x00abc", repeat=length))


def some_range(random):
    return random.choice(KEYS), random.choice([b"", b"", FROM_KEY, *random.sample(KEYS, 4)])


def some_transaction(random, depth):
    def operation():
        if depth and random.random() < 0.4:
            return some_transaction(random, depth - 1)
        return Put(random.choice(KEYS)) if random.random() < 0.7 else Delete(*some_range(random))

    return Transaction((), *(tuple(operation() for _ in range(random.randrange(4))) for _ in range(2)))


def paths(operation):
    """Return each list of changes that may take place."""
    if not isinstance(operation, Transaction):
        return [[operation]]
    return [[each for part in parts for each in part] for ops in operation[1:] for parts in product(*map(paths, ops))]


def collide(put, other):
    return isinstance(put, Put) and is_in_range(put.key, other.key, getattr(other, "end", b""))


def test_range_adds_only_its_new_keys():
    random = Random(1)
    for _ in range(300):
        covered, seen = Covered(), []
        for key, end in [some_range(random) for _ in range(8)]:
            new = [each for lower, upper in covered.add(key, end) for each in KEYS if lower <= latest_key(each) < upper]
            assert new == [each for each in KEYS if is_in_range(each, key, end) and each not in seen]
            seen += new


def test_double_change_is_found_on_any_path():
    random = Random(1)
    for _ in range(1_000):
        transaction = some_transaction(random, 2)
        pairs = (pair for path in paths(transaction) for pair in combinations(path, 2))
        assert may_change_twice(transaction) == any(collide(a, b) or collide(b, a) for a, b in pairs)
