"""Calls by etcd's API whose replies the asyncio client reads one by one."""

from meteora.client.aio.calls import AsyncCalls
from meteora.client.core.etcd import etcd_metadata
from meteora.client.core.methods import Method, ReplyT, RequestT
from meteora.client.core.outcome import Failure
from meteora.client.net.bidi_stream import BidiStream


async def open_stream(
    calls: AsyncCalls, endpoint: str, method: Method[RequestT, ReplyT], request: RequestT, *, has_more: bool = False
) -> BidiStream[RequestT, ReplyT] | Failure:
    """Make one attempt to begin a call, which the node ends if it has no leader.

    Any other request to that endpoint logs in, and finds out the server of a new connection. This one does neither.
    """
    etcd_id = calls.routes.etcd_id
    metadata = etcd_metadata(calls.login.etcd_token(calls.clock()) if etcd_id else "", needs_leader=True)
    return await calls.pool.open_stream(endpoint, method, request, metadata, has_more=has_more, etcd_id=etcd_id)
