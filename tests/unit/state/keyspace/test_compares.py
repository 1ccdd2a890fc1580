"""A short compare must not cost the time of a long value."""

from contextlib import closing

import pytest

from meteora.state.keyspace.cache.versions import LatestVersions
from meteora.state.keyspace.compares import Compares
from meteora.state.keyspace.records import Version
from meteora.state.keyspace.transaction import Compare, Relation, Target, Transaction
from meteora.storage.rocks import KEY_VALUE, Rocks


@pytest.mark.parametrize(("relation", "is_true"), [(Relation.EQUAL, False), (Relation.NOT_EQUAL, True)])
def test_value_of_another_length_is_not_read(tmp_path, relation, is_true):
    with closing(Rocks(tmp_path, KEY_VALUE)) as without_the_value:
        versions = LatestVersions(without_the_value)
        versions.recent[b"key"] = Version(2, 2, 1, 0, 0, apart_bytes=5_000).encode()
        compare = Compare(Target.VALUE, relation, b"key", value=b"short")
        assert Compares(versions, 1, 0, is_bounded=True).succeeds(Transaction((compare,), (), ())) == is_true
