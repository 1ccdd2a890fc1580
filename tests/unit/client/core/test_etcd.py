import pytest

from meteora.client import Condition, Delete, Put, absent
from meteora.client.core.etcd import etcd_id_of, etcd_status
from meteora.client.core.etcd_methods import TRANSACTION
from meteora.client.core.outcome import AttemptOutcome, failure_of_status
from meteora.client.entries import transaction_of
from meteora.pb.etcd import rpc_pb2
from meteora.rpc.wire.status import StatusCode


@pytest.mark.parametrize(
    ("write", "condition", "is_idempotent"),
    [
        (Put("a", ""), Condition("a", revision=7), True),
        (Delete("a"), Condition("a", revision=7), True),
        (Delete("a"), Condition("a", created=7), True),
        (Put("a", ""), Condition("a", created=7), False),
        (Put("a", ""), Condition("b", revision=7), False),
        (Put("a", ""), absent("a"), False),
        (Delete("a"), Condition("a", created=0), False),
    ],
)
def test_only_a_write_that_ends_its_condition_is_harmless(write, condition, is_idempotent):
    assert TRANSACTION.is_idempotent(transaction_of([write], [condition])) == is_idempotent


def test_transaction_that_writes_on_failure_is_not_harmless():
    transaction = transaction_of([Put("a", "")], [Condition("a", revision=7)])
    transaction.failure.append(Put("b", "").to_message())
    assert not TRANSACTION.is_idempotent(transaction)


@pytest.mark.parametrize(
    ("code", "text", "outcome"),
    [
        (StatusCode.UNAVAILABLE, "no leader", AttemptOutcome.NOT_APPLIED),
        (StatusCode.UNAVAILABLE, "leader changed", AttemptOutcome.UNKNOWN),
        (StatusCode.UNAVAILABLE, "request timed out", AttemptOutcome.UNKNOWN),
        (StatusCode.UNAVAILABLE, "server stopped", AttemptOutcome.UNKNOWN),
        (StatusCode.RESOURCE_EXHAUSTED, "too many requests", AttemptOutcome.OVERLOADED),
        (StatusCode.FAILED_PRECONDITION, "rpc not supported for learner", AttemptOutcome.UNSERVED),
    ],
)
def test_words_of_an_etcd_decide_the_outcome(code, text, outcome):
    assert failure_of_status(code, f"etcdserver: {text}", None).outcome is outcome


def test_status_has_only_addresses_that_the_client_knows():
    urls = ("http://localhost:2379", "https://b:2379", "http://localhost:2379")
    members = [rpc_pb2.Member(ID=number, clientURLs=[url]) for number, url in enumerate(urls, 1)]
    response = rpc_pb2.MemberListResponse(header={"cluster_id": 9, "member_id": 1}, members=members)
    status = etcd_status(response, "a:2379", ["a:2379", "b:2379"], has_leader=True)
    assert [member.address.kv_address for member in status.members] == ["a:2379", "b:2379", ""]
    assert etcd_id_of(status) == 9
