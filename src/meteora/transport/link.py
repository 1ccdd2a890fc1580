"""The connection to one peer: the one task that keeps a stream open for its `Outbox`.

Rules:

- Each attempt has a new connection.
- The link logs and reports only changes: connected, rejected, and unreachable if that lasts for a while.
"""

import asyncio
import math
import random
import time
from collections.abc import Callable
from typing import NamedTuple

from meteora.http2 import ClientConnection, StreamEnded, encode_headers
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
"""Longest pause in seconds between attempts to connect. The pause doubles from the first one on. So a restarted peer is
found within this time."""

CLOSED_PORT_PAUSE_SECONDS = 0.1
"""Longest pause in seconds while the peer's host is up and its port is closed. A peer that comes back without its data
may found a second cluster, and serves clients until it is called."""

WELCOME_TIMEOUT_SECONDS = 3.0
"""Seconds for the name look-up, the connection, and the peer's welcome. Long enough for one lost SYN."""

UNREACHABLE_LOG_SECONDS = 3.0
"""Seconds after which the log reports an unreachable peer. Peers that are starting or stopping take less."""

_EXCHANGE = "/meteora.peer.PeerService/Exchange"

_MAX_WELCOME_BYTES = 1024

_log = get_logger("transport")


class Ending(NamedTuple):
    """How an attempt or a stream ended."""

    cause: str
    refusal: Refusal | None = None
    is_port_closed: bool = False


class BackOff:
    """Pauses between attempts: doubling, with jitter, so that peers don't all connect to a restarted node at once.

    The pauses start again from the shortest only after a stream that outlived the longest pause. Otherwise, a stream
    that always breaks at once would be opened twenty times a second.
    """

    __slots__ = ("_opened_at", "_pause_seconds")

    def __init__(self) -> None:
        self._pause_seconds = FIRST_PAUSE_SECONDS
        self._opened_at = math.inf

    def opened(self) -> None:
        """Note that the attempt succeeded, and a stream is open."""
        self._opened_at = time.monotonic()

    def next_seconds(self) -> float:
        """Return the pause after an attempt, or its stream, has ended."""
        if time.monotonic() - self._opened_at > MAX_PAUSE_SECONDS:
            self._pause_seconds = FIRST_PAUSE_SECONDS
        self._opened_at = math.inf
        pause_seconds = self._pause_seconds * random.uniform(0.5, 1)
        self._pause_seconds = min(2 * self._pause_seconds, MAX_PAUSE_SECONDS)
        return pause_seconds


class PeerLink:
    """Connects to one peer, at one address, until its task is cancelled."""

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
        self.outbox = Outbox(identity, peer, inbox)
        self.ping_seconds = Histogram(REQUEST_SECONDS)
        self._call: ClientCall | None = None
        """The open stream; None before the peer's welcome."""
        self._back_off = BackOff()
        # The last logged state; None at first.
        self._state: str | None = None
        self._unreachable_since = time.monotonic()
        self._loop = asyncio.get_running_loop()
        self.task = self._loop.create_task(self._run(), name=f"link to peer {peer} at {address}")

    @property
    def is_connected(self) -> bool:
        """Return whether the peer has accepted this node."""
        return self._call is not None

    def round_trip_seconds(self) -> float | None:
        """Return the round trip time to the peer; None if it is unknown."""
        return None if self._call is None else self._call.connection.round_trip_seconds()

    def ping(self) -> None:
        """Add the time until the peer's process answers to `ping_seconds`, if it is connected."""
        if self._call is not None:
            self._call.connection.time_ping(self.ping_seconds.observe)

    async def _run(self) -> None:
        while True:
            self.outbox.expect_stream()
            try:
                ending = await self._attempt()
            except Exception as error:  # noqa: BLE001  without a link, the peer would never hear this node again
                _log.exception("a link failed, and starts again", address=self.address)
                ending = Ending(f"INTERNAL: {error!r}")
            self.outbox.pause()
            self._tell_ending(ending)
            seconds = self._back_off.next_seconds()
            await asyncio.sleep(min(seconds, CLOSED_PORT_PAUSE_SECONDS) if ending.is_port_closed else seconds)

    async def _attempt(self) -> Ending:
        """Open one connection and one stream, and return when it has ended."""
        welcomed_by = self._loop.time() + WELCOME_TIMEOUT_SECONDS
        try:
            async with asyncio.timeout_at(welcomed_by):
                connection = await self._dialler.connect(self.address)
        except TimeoutError:
            return _no_answer()
        except ConnectionError as error:
            return Ending(f"UNAVAILABLE: {error}", is_port_closed=isinstance(error.__cause__, ConnectionRefusedError))
        try:
            return await self._exchange(connection, welcomed_by)
        finally:
            self._call = None
            connection.abort()
            await connection.closed

    async def _exchange(self, connection: ClientConnection, welcomed_by: float) -> Ending:
        headers = request_headers(connection.scheme, self.address, _EXCHANGE)
        headers += encode_headers(encode_metadata((*self._metadata, (ADDRESS_METADATA_KEY, self._own_address()))))
        greeting = encode_batch(self._identity, self._peer, ()).SerializeToString()
        try:
            call = ClientCall(connection, headers, greeting, has_more=True, max_message_bytes=_MAX_WELCOME_BYTES)
        except StreamEnded as ended:
            return Ending(f"UNAVAILABLE: {ended}")
        try:
            async with asyncio.timeout_at(welcomed_by):
                answer = await call.read()
        except TimeoutError:
            return _no_answer()
        if answer is not None:
            welcome = peer_pb2.Welcome.FromString(answer)
            if not self._inbox.welcomed(self._peer, welcome.run_id, decode_promises(welcome.promises)):
                return Ending("this node is stopping")
            await self._carry(call, welcome)
        return _ending_of(call)

    async def _carry(self, call: ClientCall, welcome: peer_pb2.Welcome) -> None:
        """Keep the stream open for the outbox, until it ends."""
        self._back_off.opened()
        self._tell_connected()
        self._call = call
        self.outbox.open(call.stream, welcome)
        while await call.read() is not None:
            pass

    def _tell_connected(self) -> None:
        self._state = "connected"
        self._unreachable_since = math.inf
        _log.info("peer connected", peer=self._peer, address=self.address)

    def _tell_ending(self, ending: Ending) -> None:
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
            # A removal on purpose ends like this, too, so that is no error.
            log = _log.info if ending.refusal in REMOVALS else _log.error
            log("rejected by peer", peer=self._peer, address=self.address, reason=state, detail=ending.cause)
            self._loop.call_soon(self._inbox.refused, self._peer, ending.refusal, ending.cause)


def _no_answer() -> Ending:
    return Ending(f"no answer within {WELCOME_TIMEOUT_SECONDS:g} s")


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
