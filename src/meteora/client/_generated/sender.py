# Generated from aio/sender.py by `make fix`: never edit it.
"""The connection pool's base class."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from typing import Any, Generic, Protocol, TypeVar

from meteora.client.core.etcd import METEORA, Status
from meteora.client.core.login import Login
from meteora.client.core.messages import reply_of, try_encode
from meteora.client.core.methods import Method, ReplyT, RequestT
from meteora.client.core.outcome import (
    CLIENT_CLOSING,
    UNVERIFIED,
    Failure,
    call_not_started,
    failure_of,
)
from meteora.client.tls import Target
from meteora.clocks import monotonic
from meteora.http2 import Header, StreamEnded
from meteora.http2.headers import encode_headers
from meteora.rpc.client.call import request_headers
from meteora.rpc.wire.status import CallFailed


class _Connection(Protocol):
    def may_carry(self, method: Method[Any, Any], etcd_id: int) -> bool: ...

    def note_status(self, status: Status, authority: str) -> None: ...


_ConnectionT = TypeVar("_ConnectionT", bound=_Connection)


class Sender(ABC, Generic[_ConnectionT]):
    """A sender of single attempts, over connections that a subclass manages."""

    def __init__(
        self, target: Target, login: Login, on_lost: Callable[[], object], cluster_id: Callable[[], int]
    ) -> None:
        """Create a sender. `on_lost` is called when the pool discards a lost connection.

        `cluster_id` returns the cluster id to send with requests, or 0 for none.
        """
        self._cluster_id = cluster_id
        self._target = target
        self._login = login
        self._on_lost = on_lost
        self._is_closed = False

    def send(  # noqa: PLR0917  all parts of an attempt
        self,
        endpoint: str,
        method: Method[RequestT, ReplyT],
        request: Callable[[], RequestT],
        timeout_seconds: float,
        metadata: Callable[[], Sequence[Header]] | None = None,
        spare_seconds: float = 0.0,
        *,
        etcd_id: int = METEORA,
    ) -> ReplyT | Failure:
        """Make one attempt, and return the reply or the failure.

        `request` and `metadata` are called once a connection is available. `etcd_id` identifies the expected server. A
        slow transfer extends the attempt by up to `spare_seconds`.
        """
        end_seconds = monotonic() + timeout_seconds
        connection = self._connection(endpoint, end_seconds)
        if isinstance(connection, Failure):
            return connection
        if method.is_etcds and not connection.may_carry(method, etcd_id):
            return UNVERIFIED
        message = try_encode(lambda: request().SerializeToString())
        if isinstance(message, Failure):
            return message
        left_seconds = max(end_seconds - monotonic(), 0.0)
        # Just before the deadline, Meteora reports why it can't serve a request. etcd only aborts its response.
        extra_seconds = spare_seconds if etcd_id else 0.0
        try:
            headers = self._headers(endpoint, method, left_seconds + extra_seconds, etcd_id)
            if metadata is not None:
                headers += encode_headers(metadata())
            answer = self._exchange(connection, headers, message, left_seconds, spare_seconds)
        except StreamEnded as ended:
            return call_not_started(ended)
        reply = answer if isinstance(answer, CallFailed) else reply_of(method, answer)
        if isinstance(reply, CallFailed):
            return CLIENT_CLOSING if self._has_closed() else failure_of(reply)
        if isinstance(reply, Status):
            connection.note_status(reply, self._target.authority_of(endpoint))
        return reply

    @property
    def is_closed(self) -> bool:
        """Whether the client was closed."""
        return self._is_closed

    def _has_closed(self) -> bool:
        """Return `is_closed`. A method avoids type narrowing, as another caller may close the client at any time."""
        return self._is_closed

    def _headers(
        self, endpoint: str, method: Method[Any, Any], timeout_seconds: float | None, etcd_id: int = METEORA
    ) -> bytes:
        authority = self._target.authority_of(endpoint)
        cluster_id = self._cluster_id() if method.sends_cluster_id else 0
        token = "" if etcd_id else self._login.token  # etcd expects the token in a different header.
        headers = request_headers(
            self._target.scheme, authority, method.path, timeout_seconds, token, cluster_id=cluster_id
        )
        return headers + encode_headers(method.metadata) if method.metadata else headers

    @abstractmethod
    def _connection(self, endpoint: str, end_seconds: float) -> _ConnectionT | Failure:
        """Return a connection that can accept a call, or the failure to get one."""

    @abstractmethod
    def _exchange(
        self, connection: _ConnectionT, headers: bytes, message: bytes, timeout_seconds: float, spare_seconds: float
    ) -> bytes | CallFailed:
        """Send a message and return the reply or failure. Raise `StreamEnded` if the call can't start."""
