"""Mistakes on the path of a request through the server."""

from functools import partial
from typing import Any

from meteora.node.node import Node
from meteora.rpc.host import Step, Wait
from meteora.server.requests.request import Request
from meteora.server.services.etcd import operations
from meteora.server.services.etcd.answers import read_keys
from meteora.server.services.etcd.operations import KvOperations, _Write
from meteora.server.services.etcd.requests import query_of
from meteora.state.keyspace.transaction import Transaction
from tests.simulation.patches import Mutant, instead

_ensure_may = operations._ensure_may
_propose = _Write._propose
_read = KvOperations.read


def _checks_one_branch(request: Request, transaction: Transaction) -> None:
    _ensure_may(request, transaction._replace(failure=()))


def _answers_at_once(write: _Write) -> Step:
    step: Any = _propose(write)
    if step.then != write._respond_to_plain_put:
        return step
    step.future.add_done_callback(lambda done: done.cancelled() or done.exception())
    return write._service.headers.alone(write._service.node.revision + 1)


def _reads_the_cache_first(service: KvOperations, message: bytes, request: Request) -> Step:
    step, node = _read(service, message, request), service.node
    assert isinstance(step, Wait)
    query = query_of(message)
    answer = Node.report_now(node, partial(read_keys, query, service.buffered_bytes)) if query.end else None
    if answer is None:
        return step
    step.future.cancel()
    return step.then(answer)


REQUEST_MUTANTS: dict[str, Mutant] = {
    "skips the permissions of a transaction's second branch": instead(operations, "_ensure_may", _checks_one_branch),
    "answers a put before it is committed": instead(_Write, "_propose", _answers_at_once),
    "answers from a cached range without asking the leader": instead(KvOperations, "read", _reads_the_cache_first),
}
"""Each by what it does wrong."""
