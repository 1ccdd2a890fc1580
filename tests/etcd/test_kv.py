"""etcd's KV service by what its clients rely on. Each group has the letter of its statements, each test its number.

H: headers and revisions. R: ranges. P, D: puts and deletes. T: transactions. C: compaction.
"""

import grpc
import pytest

from meteora.pb.etcd import rpc_pb2 as pb

ALL = (b"\x00", b"\x00")
NO_LEASE = ("NOT_FOUND", "etcdserver: requested lease not found")
NO_KEY = ("INVALID_ARGUMENT", "etcdserver: key not found")


def refusal(call, *arguments, **fields):
    with pytest.raises(grpc.RpcError) as error:
        call(*arguments, **fields)
    return error.value.code().name, error.value.details()


def keys(response):
    return [pair.key for pair in response.kvs]


def op_put(key, value=b"", **fields):
    return pb.RequestOp(request_put=pb.PutRequest(key=key, value=value, **fields))


def op_range(key, range_end=b"", **fields):
    return pb.RequestOp(request_range=pb.RangeRequest(key=key, range_end=range_end, **fields))


def op_delete(key, range_end=b"", **fields):
    return pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=key, range_end=range_end, **fields))


def op_txn(compare=(), success=(), failure=()):
    return pb.RequestOp(request_txn=pb.TxnRequest(compare=compare, success=success, failure=failure))


def compare(key, target, result="EQUAL", range_end=b"", **given):
    return pb.Compare(key=key, target=target, result=result, range_end=range_end, **given)


# H


def test_header_names_the_cluster_and_the_member(stores, cluster):
    headers = [each.range(b"a").header for each in stores]
    assert len({header.cluster_id for header in headers}) == 1
    assert headers[0].cluster_id > 0
    assert [header.member_id for header in headers] == [each.config.node_id for each in cluster.nodes]
    assert all(header.raft_term >= 1 for header in headers)


def test_each_request_that_changes_keys_makes_one_revision(store):
    start = store.revision
    store.put(b"a", b"1")
    store.put(b"a", b"1")
    store.put(b"b", b"1")
    assert store.revision == start + 3
    store.delete(b"a", b"c")
    assert store.revision == start + 4
    store.delete(b"a", b"c")
    store.txn(success=[op_range(b"a")])
    assert store.revision == start + 4
    store.txn(success=[op_put(b"a"), op_put(b"b")])
    assert store.revision == start + 5


def test_header_has_the_revision_that_was_made(store):
    first = store.put(b"a").header.revision
    assert store.delete(b"b").header.revision == first
    assert store.delete(b"a").header.revision == first + 1
    assert store.txn(success=[op_put(b"a")]).header.revision == first + 2
    assert store.range(b"a", revision=first).header.revision == first + 2


def test_headers_in_a_transaction_have_the_revision_of_that_moment(store):
    before = store.put(b"a").header.revision
    response = store.txn(success=[op_range(b"a"), op_put(b"b"), op_range(b"b"), op_txn(success=[op_range(b"a")])])
    read, put, read_after, nested = response.responses
    assert read.response_range.header == pb.ResponseHeader(revision=before)
    assert put.response_put.header == pb.ResponseHeader(revision=before + 1)
    assert read_after.response_range.header.revision == before + 1
    assert nested.response_txn.HasField("header")
    assert nested.response_txn.header == pb.ResponseHeader()


def test_any_member_returns_what_was_written(store, stores):
    for number in range(10):
        revision = stores[number % 3].put(b"a", b"%d" % number).header.revision
        response = stores[(number + 1) % 3].range(b"a")
        assert response.kvs[0].value == b"%d" % number
        assert response.header.revision >= revision


# R


def test_range_ends_as_its_end_says(store):
    for key in (b"a", b"a\x00", b"ab", b"b", b"\xff"):
        store.put(key)
    assert keys(store.range(b"a")) == [b"a"]
    assert keys(store.range(b"a", b"b")) == [b"a", b"a\x00", b"ab"]
    assert keys(store.range(b"ab", b"\x00")) == [b"ab", b"b", b"\xff"]
    assert len(store.range(*ALL).kvs) == 5
    assert keys(store.range(b"b", b"a")) == []
    assert refusal(store.range, b"") == ("INVALID_ARGUMENT", "etcdserver: key is not provided")


def test_count_is_of_all_keys_whatever_limit_and_filters(store):
    revisions = [store.put(b"%d" % number).header.revision for number in range(6)]
    assert store.range(*ALL, limit=2).count == 6
    assert store.range(b"2", b"\x00", limit=1).count == 4
    assert store.range(*ALL, min_mod_revision=revisions[4]).count == 6


def test_count_is_exact_on_each_page_of_a_list(store):
    keys = [b"%02d" % number for number in range(20)]
    for key in keys:
        store.put(key)
    listed, revision = [], 0
    while True:
        first = listed[-1] + b"\x00" if listed else b"0"
        page = store.range(first, b"9", limit=3, revision=revision)
        assert page.count == len(keys) - len(listed)
        listed += [pair.key for pair in page.kvs]
        if not page.more:
            break
        revision = revision or page.header.revision
        # Neither shows at the revision of the first page.
        store.delete(keys[-len(listed)])
        store.put(b"8%d" % len(listed))
    assert listed == keys


def test_more_says_that_the_limit_cut_something_off(store):
    for number in range(3):
        store.put(b"%d" % number)
    assert [store.range(*ALL, limit=limit).more for limit in (0, -1, 2, 3)] == [False, False, True, False]


def test_order_is_by_the_target(store):
    for key, value in ((b"a", b"3"), (b"b", b"1"), (b"c", b"2"), (b"a", b"3")):
        store.put(key, value)
    assert keys(store.range(*ALL, sort_target="VALUE")) == [b"b", b"c", b"a"]
    assert keys(store.range(*ALL, sort_target="MOD", sort_order="DESCEND")) == [b"a", b"c", b"b"]
    assert keys(store.range(*ALL, sort_target="VERSION", sort_order="DESCEND", limit=1)) == [b"a"]
    assert keys(store.range(*ALL, sort_order="DESCEND")) == [b"c", b"b", b"a"]
    assert refusal(store.range, b"a", sort_target=9) == ("INVALID_ARGUMENT", "etcdserver: invalid sort option")


def test_revision_filters_include_their_bounds(store):
    first = store.put(b"a").header.revision
    store.put(b"b")
    store.put(b"a")
    assert keys(store.range(*ALL, min_mod_revision=first + 1, max_mod_revision=first + 1)) == [b"b"]
    assert keys(store.range(*ALL, max_create_revision=first)) == [b"a"]
    assert keys(store.range(*ALL, min_create_revision=first + 1)) == [b"b"]


def test_answer_has_only_keys_or_only_the_count(store):
    store.put(b"a", b"value")
    (pair,) = store.range(b"a", keys_only=True).kvs
    assert (pair.key, pair.value, pair.version) == (b"a", b"", 1)
    counted = store.range(*ALL, count_only=True, limit=0)
    assert (list(counted.kvs), counted.more, counted.count) == ([], False, 1)


def test_revisions_that_are_not_there_are_refused(store):
    first = store.put(b"a", b"1").header.revision
    last = store.put(b"a", b"2").header.revision
    assert store.range(b"a", revision=first).kvs[0].value == b"1"
    assert store.range(b"a", revision=-1).kvs[0].value == b"2"
    assert refusal(store.range, b"a", revision=last + 1) == (
        "OUT_OF_RANGE",
        "etcdserver: mvcc: required revision is a future revision",
    )
    store.compact(last)
    assert store.range(b"a", revision=last).kvs[0].value == b"2"
    assert refusal(store.range, b"a", revision=first) == (
        "OUT_OF_RANGE",
        "etcdserver: mvcc: required revision has been compacted",
    )


def test_serializable_read_is_answered(store):
    store.put(b"a", b"1")
    assert store.range(b"a", serializable=True).kvs[0].value == b"1"


# P, D


def test_versions_count_from_the_creation(store):
    created = store.put(b"a").header.revision
    store.put(b"a")
    (pair,) = store.range(b"a").kvs
    assert (pair.create_revision, pair.mod_revision, pair.version) == (created, created + 1, 2)
    store.delete(b"a")
    again = store.put(b"a").header.revision
    (pair,) = store.range(b"a").kvs
    assert (pair.create_revision, pair.mod_revision, pair.version) == (again, again, 1)


@pytest.mark.parametrize("value", [b"old", b"long" * 1000])
def test_put_returns_the_previous_pair(store, value):
    assert not store.put(b"a", value, prev_kv=True).HasField("prev_kv")
    previous = store.put(b"a", b"new", prev_kv=True).prev_kv
    assert (previous.key, previous.value, previous.version) == (b"a", value, 1)


def test_put_keeps_the_value_of_a_key_that_is_there(store):
    assert refusal(store.put, b"a", ignore_value=True) == NO_KEY
    store.put(b"a", b"kept")
    store.put(b"a", ignore_value=True)
    (pair,) = store.range(b"a").kvs
    assert (pair.value, pair.version) == (b"kept", 2)
    assert refusal(store.put, b"a", b"x", ignore_value=True) == ("INVALID_ARGUMENT", "etcdserver: value is provided")
    assert refusal(store.put, b"a", b"x", lease=1, ignore_lease=True) == (
        "INVALID_ARGUMENT",
        "etcdserver: lease is provided",
    )


def test_put_with_an_unknown_lease_writes_nothing(store):
    assert refusal(store.put, b"a", b"x", lease=7) == NO_LEASE
    assert store.range(b"a").count == 0


def test_delete_returns_what_it_removed(store):
    for key in (b"b", b"a", b"c"):
        store.put(key, b"value of " + key)
    response = store.delete(b"a", b"c", prev_kv=True)
    assert response.deleted == 2
    assert [(pair.key, pair.value) for pair in response.prev_kvs] == [(b"a", b"value of a"), (b"b", b"value of b")]
    assert store.delete(b"a", b"c").deleted == 0


def test_put_reports_a_missing_lease_before_a_missing_key(store):
    assert refusal(store.put, b"a", lease=99, ignore_value=True) == NO_LEASE


# T


def test_compares_choose_the_branch(store):
    store.put(b"a", b"1")
    is_one = compare(b"a", "VALUE", value=b"1")
    is_two = compare(b"a", "VALUE", value=b"2")
    assert store.txn(success=[op_put(b"b")]).succeeded
    assert store.txn([is_one], [op_range(b"a")], []).succeeded
    response = store.txn([is_one, is_two], [], [op_put(b"c"), op_range(b"c")])
    assert not response.succeeded
    assert [each.WhichOneof("response") for each in response.responses] == ["response_put", "response_range"]


def test_nested_compares_see_the_state_before_the_transaction(store):
    is_absent = compare(b"a", "VERSION", version=0)
    response = store.txn(success=[op_put(b"a", b"1"), op_txn([is_absent], [op_put(b"b")], [op_put(b"c")])])
    assert response.responses[1].response_txn.succeeded


def test_absent_key_has_zeros_and_no_value(store):
    numbers = [compare(b"a", "VERSION", version=0), compare(b"a", "CREATE", create_revision=0)]
    numbers += [compare(b"a", "MOD", mod_revision=0), compare(b"a", "LEASE", lease=0)]
    assert store.txn(numbers).succeeded
    assert not store.txn([compare(b"a", "VALUE", "NOT_EQUAL", value=b"x")]).succeeded
    assert not store.txn([compare(b"a", "VALUE", value=b"")]).succeeded


def test_compare_over_a_range_holds_for_every_key(store):
    every = compare(b"a", "VALUE", "GREATER", b"c", value=b"0")
    assert not store.txn([every]).succeeded
    store.put(b"a", b"1")
    store.put(b"b", b"1")
    assert store.txn([every]).succeeded
    store.put(b"b", b"0")
    assert not store.txn([every]).succeeded


def test_field_of_another_target_counts_as_nothing(store):
    assert store.txn([compare(b"a", "CREATE", version=5)]).succeeded


def test_operations_see_earlier_ones_and_not_later_ones(store):
    store.put(b"a", b"old")
    revision = store.revision
    response = store.txn(
        success=[op_range(*ALL), op_put(b"b", b"1"), op_range(*ALL), op_delete(b"a"), op_put(b"c"), op_range(*ALL)]
    )
    ranges = [each.response_range for each in response.responses if each.HasField("response_range")]
    assert [(keys(each), each.count) for each in ranges] == [([b"a"], 1), ([b"a", b"b"], 2), ([b"b", b"c"], 2)]
    assert {pair.mod_revision for pair in ranges[-1].kvs} == {revision + 1}


@pytest.mark.parametrize(
    "operations",
    [
        [op_put(b"a"), op_put(b"a")],
        [op_put(b"b"), op_delete(b"a", b"c")],
        [op_delete(b"a", b"c"), op_put(b"b")],
        [op_txn(success=[op_put(b"a")]), op_txn(failure=[op_put(b"a")])],
        [op_put(b"a"), op_txn(success=[op_txn(failure=[op_put(b"a")])])],
    ],
)
def test_key_that_would_change_twice_is_refused(store, operations):
    expected = ("INVALID_ARGUMENT", "etcdserver: duplicate key given in txn request")
    assert refusal(store.txn, success=operations) == expected
    assert refusal(store.txn, failure=operations) == expected
    assert store.range(*ALL).count == 0


def test_branches_may_change_the_same_keys(store):
    same = [op_put(b"a")]
    assert store.txn(success=[op_txn(success=same, failure=same)], failure=same).succeeded
    assert store.txn(success=[op_delete(b"a", b"c"), op_delete(b"b", b"d")]).succeeded


def test_transaction_has_128_operations(store):
    assert store.txn(success=[op_put(b"%d" % number) for number in range(128)]).succeeded
    too_many = ("INVALID_ARGUMENT", "etcdserver: too many operations in txn request")
    assert refusal(store.txn, success=[op_range(b"a")] * 129) == too_many
    assert refusal(store.txn, success=[op_txn(success=[op_range(b"a")] * 127), op_range(b"a")]) == too_many


@pytest.mark.parametrize(
    ("operation", "expected"),
    [
        (op_put(b"b", lease=7), NO_LEASE),
        (op_put(b"b", ignore_value=True), NO_KEY),
        (
            op_range(b"b", revision=1 << 40),
            ("OUT_OF_RANGE", "etcdserver: mvcc: required revision is a future revision"),
        ),
        (pb.RequestOp(), NO_KEY),
    ],
)
def test_error_in_any_operation_leaves_all_as_it_was(store, operation, expected):
    assert refusal(store.txn, success=[op_put(b"a"), operation]) == expected
    assert store.range(*ALL).count == 0


def test_errors_of_puts_come_before_those_of_reads(store):
    future = op_range(b"a", revision=1 << 40)
    assert refusal(store.txn, success=[future, op_put(b"b", lease=99)]) == NO_LEASE
    assert refusal(store.txn, success=[future, op_put(b"b", lease=99, ignore_value=True)]) == NO_KEY


def test_transaction_that_reads_makes_no_revision(store):
    revision = store.put(b"a", b"1").header.revision
    response = store.txn([compare(b"a", "VERSION", version=1)], [op_range(b"a"), op_range(b"b")])
    assert (response.succeeded, response.header.revision) == (True, revision)
    assert response.responses[0].response_range.kvs[0].value == b"1"
    assert store.txn(success=[op_range(b"a", serializable=True)]).responses[0].response_range.count == 1


# C


def test_compaction_takes_a_revision_between_the_last_one_and_now(store):
    revision = store.put(b"a").header.revision
    store.put(b"a")
    assert refusal(store.compact, revision + 2) == (
        "OUT_OF_RANGE",
        "etcdserver: mvcc: required revision is a future revision",
    )
    assert store.compact(revision).header.revision == revision + 1
    assert refusal(store.compact, revision) == (
        "OUT_OF_RANGE",
        "etcdserver: mvcc: required revision has been compacted",
    )


@pytest.mark.parametrize("revision", [-1, -(2**63)])
def test_negative_revision_counts_as_compacted(store, revision):
    assert refusal(store.compact, revision) == (
        "OUT_OF_RANGE",
        "etcdserver: mvcc: required revision has been compacted",
    )


def test_reads_after_a_compaction_are_exact(store, stores):
    store.put(b"a", b"1")
    store.put(b"b", b"long" * 1000)
    kept = store.delete(b"a").header.revision
    store.put(b"b", b"2")
    store.put(b"a", b"3")
    store.compact(kept)
    for each in stores:
        assert [(pair.key, pair.value) for pair in each.range(*ALL, revision=kept).kvs] == [(b"b", b"long" * 1000)]


# Common parts of both APIs


def test_keys_of_one_api_are_those_of_the_other(store, cluster):
    cluster.nodes[1].put(b"a", b"1")
    (pair,) = store.range(b"a").kvs
    assert (pair.value, pair.version) == (b"1", 1)
    store.put(b"a", b"2")
    assert cluster.nodes[2].get(b"a").value == b"2"
    cluster.nodes[0].delete(b"a")
    assert store.range(b"a").count == 0
