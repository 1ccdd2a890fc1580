"""The link to one peer: a task that keeps the control stream and the bulk stream open.

Rules:

- Each stream uses its own new connection.
- The link sends messages once both streams are open, and closes both if either ends. A leader that can't deliver
  entries must not stay leader through heartbeats alone.
- The link logs state changes rather than each attempt: connected, rejected, and unreachable for
  `UNREACHABLE_LOG_SECONDS`.
"""

import asyncio
import math
import random
import time
from collections.abc import Callable
from contextlib import AsyncExitStack
from typing import NamedTuple

from meteora.http2 import ClientConnection, StreamEnded, encode_headers
from meteora.http2.stream import STREAM_WINDOW_BYTES
from meteora.observability.histogram import REQUEST_SECONDS, Histogram
from meteora.observability.logs import get_logger
from meteora.pb import peer_pb2
from meteora.rpc.client.call import ClientCall, request_headers
from meteora.rpc.wire.metadata import encode_metadata
from meteora.transport.codec import (
    ADDRESS_METADATA_KEY,
    INSTANCE_METADATA_KEY,
    LEVEL_METADATA_KEY,
    REFUSAL_METADATA_KEY,
    RUN_METADATA_KEY,
    VERSION_METADATA_KEY,
    decode_promises,
    encode_batch,
)
from meteora.transport.dialler import Dialler
from meteora.transport.interface import REMOVALS, Identity, Inbox, Refusal
from meteora.transport.outbox import Outbox

FIRST_PAUSE_SECONDS = 0.05
MAX_PAUSE_SECONDS = 1.0
"""Maximum backoff between connection attempts, in seconds. The backoff doubles from `FIRST_PAUSE_SECONDS`. The cap is
low so that the link reconnects quickly to a restarted peer.
"""

CLOSED_PORT_PAUSE_SECONDS = 0.1
"""Maximum backoff in seconds while the peer's host is up but its port is closed. A peer that restarts without its data
may bootstrap a second cluster, and serves clients until a member contacts it.
"""

WELCOME_TIMEOUT_SECONDS = 3.0
"""Timeout for the DNS lookup, the connection and the peer's `Welcome`. It allows for one lost SYN."""

UNREACHABLE_LOG_SECONDS = 3.0
"""Seconds before an unreachable peer is logged, so that brief gaps at startup and shutdown cause no warnings."""

SLOWEST_BYTES_PER_SECOND = 64 << 10
"""Throughput below which a bulk stream may be treated as broken. It allows for a leader's bulk streams to two followers
sharing one slow link.
"""

_EXCHANGE = "/meteora.peer.PeerService/Exchange"

_MAX_WELCOME_BYTES = 1024

_log = get_logger("transport")


class Ending(NamedTuple):
    """The reason why a connection attempt failed or a stream closed."""

    cause: str
    refusal: Refusal | None = None
    is_port_closed: bool = False


class _Welcomed(NamedTuple):
    """A stream that the peer has accepted."""

    call: ClientCall
    welcome: peer_pb2.Welcome


class BackOff:
    """Exponential backoff with jitter, so that peers don't all reconnect to a restarted node at once.

    The backoff resets only after a stream has outlived the maximum backoff. Otherwise, a stream that always fails
    immediately would be reopened many times a second.
    """

    __slots__ = ("_opened_at", "_pause_seconds")

    def __init__(self) -> None:
        self._pause_seconds = FIRST_PAUSE_SECONDS
        self._opened_at = math.inf

    def opened(self) -> None:
        """Record that the attempt succeeded and a stream is open."""
        self._opened_at = time.monotonic()

    def next_seconds(self) -> float:
        """Return the seconds to wait after a failed attempt or a closed stream."""
        if time.monotonic() - self._opened_at > MAX_PAUSE_SECONDS:
            self._pause_seconds = FIRST_PAUSE_SECONDS
        self._opened_at = math.inf
        pause_seconds = self._pause_seconds * random.uniform(0.5, 1)
        self._pause_seconds = min(2 * self._pause_seconds, MAX_PAUSE_SECONDS)
        return pause_seconds


class PeerLink:
    """A link to one peer at one address. It keeps reconnecting until its task is cancelled."""

    def __init__(
        self,
        identity: Identity,
        peer: int,
        address: str,
        inbox: Inbox,
        dialler: Dialler,
        *,
        own_address: Callable[[], str],
    ) -> None:
        self.address = address
        self._own_address = own_address
        self._dialler = dialler
        self._identity = identity
        self._metadata = (
            (INSTANCE_METADATA_KEY, str(identity.instance_id)),
            (RUN_METADATA_KEY, str(identity.run_id)),
            (LEVEL_METADATA_KEY, str(identity.release.level)),
            (VERSION_METADATA_KEY, identity.release.version),
        )
        self._peer = peer
        self._inbox = inbox
        self.control = Outbox(identity, peer, inbox)
        self.bulk = Outbox(identity, peer, inbox)
        self._endings = 0
        self._bulk_connection: ClientConnection | None = None
        self._arrived_bytes = 0
        """Bulk stream bytes that are no longer in flight: they preceded the last acknowledged ping or the current
        connection.
        """
        self.ping_seconds = Histogram(REQUEST_SECONDS)
        self._call: ClientCall | None = None
        """The control stream; None unless both streams are open."""
        self._back_off = BackOff()
        # The last logged state; None at first.
        self._state: str | None = None
        self._unreachable_since = time.monotonic()
        self._loop = asyncio.get_running_loop()
        self.task = self._loop.create_task(self._run(), name=f"link to peer {peer} at {address}")

    @property
    def is_connected(self) -> bool:
        """Whether both streams are open and accepted by the peer."""
        return self._call is not None

    @property
    def sent_bytes(self) -> int:
        """The total bytes of the batches that both outboxes have sent."""
        return self.control.sent_bytes + self.bulk.sent_bytes

    @property
    def failures(self) -> int:
        """The total number of messages that could not be queued, failed connection attempts and disconnections."""
        return self.control.failures + self.bulk.failures + self._endings

    def round_trip_seconds(self) -> float | None:
        """Return the round trip time to the peer; None if it is unknown."""
        return None if self._call is None else self._call.connection.round_trip_seconds()

    def ping(self) -> None:
        """Ping the peer if it is connected, and record the round-trip time in `ping_seconds`."""
        if self._call is not None:
            self._call.connection.time_ping(self.ping_seconds.observe)

    async def _run(self) -> None:
        while True:
            self.control.expect_stream()
            self.bulk.expect_stream()
            async with AsyncExitStack() as connections:
                ending = await self._attempt(connections)
                self.control.pause()
                self.bulk.pause()
            self._endings += 1
            self._loop.call_soon(self._inbox.unreachable, self._peer)
            self._report_ending(ending)
            seconds = self._back_off.next_seconds()
            await asyncio.sleep(min(seconds, CLOSED_PORT_PAUSE_SECONDS) if ending.is_port_closed else seconds)

    async def _attempt(self, connections: AsyncExitStack) -> Ending:
        """Open both streams, and return when one of them has ended."""
        try:
            control = await self._open(connections)
            if isinstance(control, Ending):
                return control
            bulk = await self._open(connections, self._ping_delay)
            return bulk if isinstance(bulk, Ending) else await self._carry(control, bulk)
        except Exception as error:  # noqa: BLE001  otherwise the link would never reconnect
            _log.exception("peer link failed, reconnecting", address=self.address)
            return Ending(f"INTERNAL: {error!r}")
        finally:
            self._call = self._bulk_connection = None

    async def _open(
        self, connections: AsyncExitStack, ping_delay: Callable[[], float] | None = None
    ) -> _Welcomed | Ending:
        """Open one connection and its stream."""
        try:
            async with asyncio.timeout(WELCOME_TIMEOUT_SECONDS):
                connection = await self._dialler.connect(self.address, ping_delay)
                connections.push_async_callback(_disconnect, connection)
                call = self._greet(connection)
                answer = await call.read()
        except TimeoutError:
            return Ending(f"no answer within {WELCOME_TIMEOUT_SECONDS:g} s")
        except (ConnectionError, StreamEnded) as error:
            return Ending(f"UNAVAILABLE: {error}", is_port_closed=isinstance(error.__cause__, ConnectionRefusedError))
        if answer is None:
            return _ending_of(call)
        welcome = peer_pb2.Welcome.FromString(answer)
        if not self._inbox.welcomed(self._peer, welcome.run_id, decode_promises(welcome.promises)):
            return Ending("this node is stopping")
        return _Welcomed(call, welcome)

    def _greet(self, connection: ClientConnection) -> ClientCall:
        headers = request_headers(connection.scheme, self.address, _EXCHANGE)
        headers += encode_headers(encode_metadata((*self._metadata, (ADDRESS_METADATA_KEY, self._own_address()))))
        greeting = encode_batch(self._identity, self._peer, ()).SerializeToString()
        return ClientCall(connection, headers, greeting, has_more=True, max_message_bytes=_MAX_WELCOME_BYTES)

    async def _carry(self, control: _Welcomed, bulk: _Welcomed) -> Ending:
        """Attach the streams to the outboxes, and wait until either stream ends."""
        self._back_off.opened()
        self._log_connected()
        self._call, self._bulk_connection = control.call, bulk.call.connection
        self._arrived_bytes = self.bulk.sent_bytes
        self.control.open(control.call.stream, control.welcome)
        self.bulk.open(bulk.call.stream, bulk.welcome)
        async with asyncio.TaskGroup() as group:
            readers = [group.create_task(_read_to_end(each.call)) for each in (control, bulk)]
            ended, running = await asyncio.wait(readers, return_when=asyncio.FIRST_COMPLETED)
            for reader in running:
                reader.cancel()
        return ended.pop().result()

    def _ping_delay(self) -> float:
        """Return the seconds by which the bulk stream's backlog may delay a response from the peer."""
        if self._bulk_connection is None:
            return 0.0
        sent_bytes, queued_bytes = self.bulk.sent_bytes, self.bulk.queued_bytes

        def note_answer(_: float) -> None:
            self._arrived_bytes = sent_bytes - queued_bytes

        self._bulk_connection.time_ping(note_answer)
        # A peer sends a WINDOW_UPDATE before it has read half of the window.
        return min(sent_bytes - self._arrived_bytes, STREAM_WINDOW_BYTES // 2) // SLOWEST_BYTES_PER_SECOND

    def _log_connected(self) -> None:
        self._state = "connected"
        self._unreachable_since = math.inf
        _log.info("peer connected", peer=self._peer, address=self.address)

    def _report_ending(self, ending: Ending) -> None:
        state = ending.refusal or "unreachable"
        now = time.monotonic()
        self._unreachable_since = min(self._unreachable_since, now)
        is_early = ending.refusal is None and now - self._unreachable_since < UNREACHABLE_LOG_SECONDS
        if state == self._state or is_early:
            return
        self._state = state
        if ending.refusal is None:
            _log.warning("peer unreachable", peer=self._peer, address=self.address, cause=ending.cause)
        else:
            # Rejection after a member removal is expected, so it is not logged as an error.
            log = _log.info if ending.refusal in REMOVALS else _log.error
            log("rejected by peer", peer=self._peer, address=self.address, reason=state, detail=ending.cause)
            self._loop.call_soon(self._inbox.refused, self._peer, ending.refusal, ending.cause)


async def _disconnect(connection: ClientConnection) -> None:
    connection.abort()
    await connection.closed


async def _read_to_end(call: ClientCall) -> Ending:
    while await call.read() is not None:
        pass
    return _ending_of(call)


def _ending_of(call: ClientCall) -> Ending:
    """Return how a finished call ended."""
    failure = call.failure()
    if failure is None:
        return Ending("OK: the peer ended the stream")
    details = failure.details or "the peer ended the stream"
    stated = dict(failure.metadata).get(REFUSAL_METADATA_KEY)
    for refusal in Refusal:
        if refusal == stated:
            return Ending(details, refusal)
    return Ending(f"{failure.code.name}: {details}")
