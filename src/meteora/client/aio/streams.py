"""Streaming calls to etcd's API for the asyncio client."""

from meteora.client.aio.calls import AsyncCalls
from meteora.client.core.etcd import etcd_metadata
from meteora.client.core.methods import Method, ReplyT, RequestT
from meteora.client.core.outcome import Failure
from meteora.client.net.bidi_stream import BidiStream


async def open_stream(
    calls: AsyncCalls, endpoint: str, method: Method[RequestT, ReplyT], request: RequestT, *, has_more: bool = False
) -> BidiStream[RequestT, ReplyT] | Failure:
    """Make one attempt to open a stream. The node closes the stream if it has no leader.

    This function neither logs in nor verifies the server on a new connection. A unary etcd API request to the endpoint
    does both.
    """
    etcd_id = calls.routes.etcd_id
    metadata = etcd_metadata(calls.login.etcd_token(calls.clock()) if etcd_id else "", needs_leader=True)
    return await calls.pool.open_stream(endpoint, method, request, metadata, has_more=has_more, etcd_id=etcd_id)
