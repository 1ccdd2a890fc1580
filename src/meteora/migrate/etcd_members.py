"""Read-only requests for the status and a snapshot of each voter in a running etcd cluster."""

import asyncio
from collections.abc import Callable
from contextlib import AsyncExitStack, closing
from typing import BinaryIO, NamedTuple
from urllib.parse import urlsplit

from meteora.client import AsyncClient
from meteora.client.aio.calls import AsyncCalls
from meteora.client.aio.streams import open_stream
from meteora.client.core.etcd_methods import ETCD_PROBE, ETCD_SNAPSHOT, ETCD_STATUS, RANGE
from meteora.client.core.outcome import Failure
from meteora.errors import NotApplied, PermissionDenied, RequestError, Unauthenticated
from meteora.migrate.etcd_store import ALL, REQUEST_TIMEOUT_SECONDS
from meteora.pb.etcd import rpc_pb2


class Fetched(NamedTuple):
    """The responses from a cluster."""

    members: list[rpc_pb2.Member]
    snapshots: list[tuple[rpc_pb2.StatusResponse, BinaryIO]]
    """The status and snapshot of each etcd member that responded."""
    silent: list[str]
    """The endpoints that failed, each with the cause."""
    nodes: list[str]
    """The endpoints that run Meteora instead of etcd."""


async def fetch_members(client: AsyncClient, new_file: Callable[[], BinaryIO]) -> Fetched:
    """Query the client's endpoints, then the other voters' client URLs. Raises `RequestError` or `OSError`."""
    given, fetched = client._calls, Fetched([], [], [], [])  # noqa: SLF001  the same TLS and login
    found: dict[tuple[int, int], tuple[AsyncCalls, rpc_pb2.StatusResponse]] = {}

    async def visit(endpoint: str) -> None:
        calls = AsyncCalls(given.target._replace(endpoints=(endpoint,)), given.login, given.timeout_seconds)
        parts.push_async_callback(calls.pool.close)
        try:
            status = await calls.ask(ETCD_STATUS, rpc_pb2.StatusRequest())
            members = (await calls.ask(ETCD_PROBE, rpc_pb2.MemberListRequest())).members
        except (Unauthenticated, PermissionDenied):
            raise
        except RequestError as error:
            fetched.silent.append(f"{endpoint}: {error}")
            return
        if calls.routes.etcd_id:
            fetched.members[:] = fetched.members or members
            found.setdefault((status.header.cluster_id, status.header.member_id), (calls, status))
        else:
            fetched.nodes.append(endpoint)

    async with AsyncExitStack() as parts:
        for endpoint in given.target.endpoints:
            await visit(endpoint)
        if not found and not fetched.nodes:
            raise NotApplied(f"no etcd voter responded: {'; '.join(fetched.silent)}")
        for member in fetched.members:
            for endpoint in (urlsplit(url).netloc for url in member.clientURLs if url.startswith("http")):
                is_needed = not member.isLearner and all(member_id != member.ID for _, member_id in found)
                if is_needed and endpoint not in given.target.endpoints:
                    await visit(endpoint)
        # Fetch the snapshots concurrently, to avoid a compaction between them.
        files = await asyncio.gather(*(_save(calls, new_file()) for calls, _ in found.values()))
    fetched.snapshots.extend(zip((status for _, status in found.values()), files, strict=True))
    return fetched


async def _save(calls: AsyncCalls, file: BinaryIO, *, may_retry: bool = True) -> BinaryIO:
    (endpoint,) = calls.target.endpoints
    try:
        # Opening a stream does not log in, so read first. Under a CORRUPT alarm, the read fails after the login.
        await calls.ask(RANGE, rpc_pb2.RangeRequest(key=ALL, count_only=True))
    except RequestError as error:
        if isinstance(error, Unauthenticated):
            raise
    part: rpc_pb2.SnapshotResponse | Failure | None
    call = await open_stream(calls, endpoint, ETCD_SNAPSHOT, rpc_pb2.SnapshotRequest())
    if isinstance(call, Failure):
        part = call
    else:
        with closing(call):
            while isinstance(part := await call.next(REQUEST_TIMEOUT_SECONDS), rpc_pb2.SnapshotResponse):
                await asyncio.to_thread(file.write, part.blob)
            if part is None and call.is_over:
                return file
    if may_retry and calls.login.is_needed(part) and not file.tell():
        return await _save(calls, file, may_retry=False)
    cause = part.reason if part else "no answer"
    hint = ". With authentication enabled, --user needs the role root" if part and _is_auth_failure(part) else ""
    raise RequestError(f"can't get a snapshot from {endpoint}: {cause}{hint}")


def _is_auth_failure(failure: Failure) -> bool:
    """Return whether authentication or a permission check failed."""
    # The client does not classify a bare gRPC status, or a raw error from etcd's auth package (status UNKNOWN).
    unclassified = ("permission denied", "unauthenticated", "unknown: auth: ")
    return failure.error in (PermissionDenied, Unauthenticated) or failure.reason.startswith(unclassified)
