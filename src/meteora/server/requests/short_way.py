"""The short way of a get, a put or a delete: the whole policy for one key in one function, without a task or a `Call`.

Rule: the short way admits and refuses as the long way does. It declines, and the handler takes the request, whenever
anything has to be waited for first: an unknown token, a state that may be old, the leader.
"""

import asyncio
from collections.abc import Callable
from typing import Any, Final, NamedTuple

from meteora.config import MAX_KEY_BYTES
from meteora.errors import RequestError, Unauthenticated
from meteora.rpc.host import Begun, Direct, Encoded, Parts
from meteora.server.requests.call import CLUSTER_KEY, NEEDS_LEADER
from meteora.server.requests.caller import Kind
from meteora.server.requests.gate import TOKEN_KEY
from meteora.server.requests.methods import Service
from meteora.server.requests.policy import Policy, deadline_after
from meteora.server.requests.request_ids import REQUEST_ID_KEY, parse_request_id
from meteora.state.command import RequestId
from meteora.state.users import Access

MAX_CHANGE_BYTES: Final = 8192
"""Of a change of several keys."""

_Begin = Callable[[Any, float | None, str | None], Begun | None]
"""`Direct.begin`"""

_OF_HANDLERS: Final = frozenset([NEEDS_LEADER[0].encode()])
_REQUEST_ID: Final = REQUEST_ID_KEY.encode()
"""Headers of etcd's API that only handlers heed, and the one that changes of several keys heed as well."""


class ShortWrite(NamedTuple):
    """A write of the `key` of a request."""

    queue: Callable[[Any, float], "asyncio.Future[Any] | None"]
    """Hands the request to the node, with its deadline in the loop's time. None, if it needs the long way."""
    finish: Callable[[Any], bytes]
    """Makes the framed response of the result."""
    finish_with_revision: Callable[[Any], bytes] | None = None
    """The same for requests that ask for the revision by `tell_revision`; None if requests have no such field."""
    has_value: bool = True


class ShortRead(NamedTuple):
    """A linearizable read of the `key` of a request, or of the keys from there up to its `range_end`."""

    read: Callable[[Any, float], "asyncio.Future[Any] | None"]
    """Hands the request to the node, with the deadline in the loop's time. None, if it needs the long way."""
    finish: Callable[[Any], bytes | Parts]
    """Makes the response of the result: framed, or long and in parts."""
    has_ranges: bool = False
    """Whether requests have a `range_end`."""


class ShortChange(NamedTuple):
    """A change of several keys. It has a short way while auth is disabled, if its caller is not logged in."""

    begin: Callable[[bytes, float, RequestId | None], Begun | None]
    """Hands the encoded request to the node, with its deadline in the loop's time and the id that its client gives it.
    None, if it needs the long way."""


ShortWay = ShortRead | ShortWrite | ShortChange


class _Judged(NamedTuple):
    """A result whose caller may read the key by the state that the result is from."""

    result: Any


def direct_way(policy: Policy, method: ShortWay, service: Service) -> Direct:
    """Serve a method of `service` directly where nothing has to be waited for before it."""
    match method:
        case ShortRead():
            begin = _begin_read(policy, method)
        case ShortWrite():
            begin = _begin_write(policy, method)
        case _:
            begin = _begin_change(policy, method)
    fixed = ((CLUSTER_KEY.encode(), policy.cluster.encode()),)
    if not service.is_of_etcd:
        return Direct(begin, service.explain, fixed_headers=fixed)
    if isinstance(method, ShortChange):
        return Direct(begin, service.explain, TOKEN_KEY.encode(), _OF_HANDLERS, _REQUEST_ID, fixed)
    return Direct(begin, service.explain, TOKEN_KEY.encode(), _OF_HANDLERS | {_REQUEST_ID}, fixed_headers=fixed)


def _begin_write(policy: Policy, method: ShortWrite) -> _Begin:
    queue, finish, finish_with_revision, has_value = method
    users, staleness, forwards = policy.node.users, policy.node.staleness, policy.forwards
    max_value_bytes = policy.limits.max_value_bytes
    longest_seconds, now = policy.timeout_seconds, asyncio.get_running_loop().time

    def begin(request: Any, timeout_seconds: float | None, authorization: str | None) -> Begun | None:
        if not forwards or staleness.is_behind:
            return None
        key = request.key
        # The handler says what is wrong with a request.
        if not 1 <= len(key) <= MAX_KEY_BYTES or (has_value and len(request.value) > max_value_bytes):
            return None
        if users.is_enabled and not _is_admitted(policy, authorization, Access.WRITE, key):
            return None
        result = queue(request, deadline_after(timeout_seconds, longest_seconds, now()))
        if result is None:
            return None
        return result, finish if finish_with_revision is None or not request.tell_revision else finish_with_revision

    return begin


def _begin_change(policy: Policy, method: ShortChange) -> _Begin:
    users, staleness, forwards = policy.node.users, policy.node.staleness, policy.forwards
    longest_seconds, now = policy.timeout_seconds, asyncio.get_running_loop().time
    max_bytes = min(MAX_CHANGE_BYTES, policy.limits.max_value_bytes)

    def begin(request: Encoded, timeout_seconds: float | None, authorization: str | None) -> Begun | None:
        if authorization is not None:
            return None  # Auth may be enabled before the response is made, and then this counts.
        message, named = request
        # In a longer one a key may be too long, and so many may be that the response takes long.
        if not forwards or staleness.is_behind or users.is_enabled or len(message) > max_bytes:
            return None
        request_id = None if named is None else parse_request_id(named.decode("latin-1"))
        if request_id is None and named is not None:
            return None  # The handler says what is wrong with it.
        return method.begin(message, deadline_after(timeout_seconds, longest_seconds, now()), request_id)

    return begin


def _begin_read(policy: Policy, method: ShortRead) -> _Begin:
    read, finish_result, has_ranges = method
    users, staleness, forwards = policy.node.users, policy.node.staleness, policy.forwards
    longest_seconds, now = policy.timeout_seconds, asyncio.get_running_loop().time

    def begin(request: Any, timeout_seconds: float | None, authorization: str | None) -> Begun | None:
        if request.serializable or not forwards or staleness.is_behind:
            return None
        key = request.key
        end = request.range_end if has_ranges else b""
        if not 1 <= len(key) <= MAX_KEY_BYTES or len(end) > MAX_KEY_BYTES:
            return None
        if users.is_enabled and not _is_admitted(policy, authorization, Access.READ, key, end):
            return None
        result = read(request, deadline_after(timeout_seconds, longest_seconds, now()))
        if result is None:
            return None
        return _judged_again(policy, result, authorization, key, end) if authorization else result, finish

    def finish(result: Any) -> bytes | Parts:
        # No function is called for this: it is in the way of every read.
        if result.__class__ is _Judged:
            result = result.result
        elif users.is_enabled:
            raise enabled_meanwhile()
        return finish_result(result)

    return begin


def enabled_meanwhile() -> Unauthenticated:
    """Return the error of a read without a login that finds auth enabled, perhaps since before it was sent."""
    return Unauthenticated("auth was enabled while this request waited, and it is not logged in")


def _is_admitted(policy: Policy, authorization: str | None, access: Access, key: bytes, end: bytes = b"") -> bool:
    """Return False if this node has to catch up to know the caller. Raises as `Gate.check`."""
    gate = policy.gate
    caller = gate.identify(authorization)
    if caller.may(access, key, end):
        return True
    if caller.kind is Kind.NOBODY and authorization:
        return False
    gate.check(authorization, access, key, end)
    return True


def _judged_again(
    policy: Policy, result: "asyncio.Future[Any]", authorization: str | None, key: bytes, end: bytes
) -> "asyncio.Future[_Judged]":
    """Return the result, unless what this node has applied for the read has taken the caller's right to it."""
    judged: asyncio.Future[_Judged] = result.get_loop().create_future()
    users = policy.node.users
    revision = users.revision

    def judge(read: "asyncio.Future[Any]") -> None:
        if judged.done() or read.cancelled():
            judged.cancel()
        elif (error := read.exception()) is not None:
            judged.set_exception(error)
        else:
            try:
                if users.revision != revision:
                    policy.gate.check(authorization, Access.READ, key, end)
            except RequestError as refusal:
                judged.set_exception(refusal)
            else:
                judged.set_result(_Judged(read.result()))

    result.add_done_callback(judge)
    judged.add_done_callback(lambda outcome: outcome.cancelled() and result.cancel())
    return judged
