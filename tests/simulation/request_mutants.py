"""Mistakes on the path of a request through the server."""

from functools import partial

from meteora.features import LEVEL_OF_REVISIONS
from meteora.rpc.host import Parts
from meteora.server.requests.request import Request
from meteora.server.services.etcd.answers import read_keys
from meteora.server.services.etcd.operations import KvOperations
from meteora.server.services.etcd.requests import put_of, query_of
from meteora.state.keyspace.transaction import Put, Transaction
from meteora.state.users import Access
from tests.simulation.patches import Mutant, instead

_authorize = Request.authorize
_put = KvOperations.put
_read = KvOperations.read


def _checks_one_branch(request: Request) -> None:
    subject = request.subject
    request.subject = subject._replace(failure=()) if isinstance(subject, Transaction) else subject
    try:
        _authorize(request)
    finally:
        request.subject = subject


async def _answers_at_once(service: KvOperations, message: bytes, request: Request) -> bytes | Parts:
    put = put_of(message)
    if request.request_id() is not None or put != Put(put.key, put.value):
        return await _put(service, message, request)
    await request.admit_write()
    request.ensure_may(Access.WRITE, put.key)
    service.node.feature_level.ensure(LEVEL_OF_REVISIONS)
    written = service.node.put(put.key, put.value, request.deadline)
    written.add_done_callback(lambda done: done.cancelled() or done.exception())
    return service.headers.alone(service.node.revision + 1)


async def _reads_the_cache_first(service: KvOperations, message: bytes, request: Request) -> bytes | Parts:
    query = request.subject = query_of(message)
    await request.admit_read(serializable=query.is_serializable)
    request.authorize()
    answer = service.node.report_now(partial(read_keys, query, service.buffered_bytes)) if query.end else None
    return await _read(service, message, request) if answer is None else service.headers.encoded(answer)


REQUEST_MUTANTS: dict[str, Mutant] = {
    "skips the permissions of a transaction's second branch": instead(Request, "authorize", _checks_one_branch),
    "answers a put before it is committed": instead(KvOperations, "put", _answers_at_once),
    "answers from a cached range without asking the leader": instead(KvOperations, "read", _reads_the_cache_first),
}
"""Each by what it does wrong."""
