"""The connection to one peer: its queue, and the one task that keeps a stream open.

Rules:

- Each attempt has a new connection.
- A long entry is sent in parts, with heartbeats and votes in between, if the peer's release accepts parts.
- All messages of one iteration of the event loop share a batch, which leaves in the same iteration, without waking a
  task.
- The link accepts messages while it connects and while the stream is open. It drops messages in the pause between
  attempts, and queued ones when a stream ends: Raft sends useful ones again.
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
from meteora.raft.message import Message
from meteora.rpc.client.call import ClientCall, request_headers
from meteora.rpc.wire.metadata import encode_metadata
from meteora.transport.codec import (
    ADDRESS_METADATA_KEY,
    INSTANCE_METADATA_KEY,
    LEVEL_METADATA_KEY,
    REFUSAL_METADATA_KEY,
    RUN_METADATA_KEY,
    VERSION_METADATA_KEY,
    EncodedEntries,
    decode_promises,
    encode_batch,
)
from meteora.transport.dialler import Dialler
from meteora.transport.interface import REMOVALS, DiskUsage, Identity, Inbox, Promises, Refusal
from meteora.transport.queue import OutgoingQueue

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

TURN_BYTES = 2 * 1024 * 1024
"""Bytes per iteration of the event loop. A peer that reads as fast as this node sends would otherwise block other work.
"""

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
    """Sends to one peer, at one address, until its task is cancelled."""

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
        self._queue = OutgoingQueue()
        self.sent_bytes = 0
        self.failures = 0
        """Dropped messages, and attempts and streams that have ended."""
        self.ping_seconds = Histogram(REQUEST_SECONDS)
        self._report = b""
        self._disk_usage: DiskUsage | None = None
        self._promises: Promises | None = None
        self._call: ClientCall | None = None
        """The open stream; None before the peer's welcome."""
        self._takes_parts = False
        """Whether the peer accepts long entries in parts."""
        self._is_pausing = self._is_flush_due = False
        self._is_loss_told = False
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

    def send(self, message: Message, encoded: EncodedEntries) -> None:
        """Queue the message until `flush`, or drop it if the queue is full or the peer is unreachable."""
        if self._is_pausing or not self._queue.offer(message, encoded):
            self.failures += 1
            self._tell_loss()

    def report(self, report: bytes) -> None:
        """Send a report of the node's state with the next batch, if the peer can be reached."""
        if not self._is_pausing:
            self._report = report
            self.flush()

    def report_disk_usage(self, usage: DiskUsage) -> None:
        """Send a report of the node's disk space with the next batch, if the peer can be reached."""
        if not self._is_pausing:
            self._disk_usage = usage
            self.flush()

    def report_promises(self, promises: Promises) -> None:
        """Send the node's promises with the next batch. They never become wrong, so they may wait for a stream."""
        self._promises = promises
        self.flush()

    async def _run(self) -> None:
        while True:
            self._is_pausing = self._is_loss_told = False
            ending = await self._attempt()
            self._is_pausing = True
            self.failures += 1
            self._queue.clear()
            self._report, self._disk_usage = b"", None
            self._tell_loss()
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
            self._takes_parts = welcome.takes_parts
            await self._carry(call)
        return _ending_of(call)

    async def _carry(self, call: ClientCall) -> None:
        """Keep the stream open for `send`, until it ends."""
        self._back_off.opened()
        self._tell_connected()
        self._call = call
        self._flush()
        while await call.read() is not None:
            pass

    def flush(self) -> None:
        """Send queued messages at once. If that has happened in this iteration of the loop, do it at its end."""
        if not self._is_flush_due:
            self._flush_soon()
            self._flush()

    def _flush_soon(self) -> None:
        if not self._is_flush_due:
            self._is_flush_due = True
            self._loop.call_soon(self._end_turn)

    def _end_turn(self) -> None:
        self._is_flush_due = False
        self._flush()

    def _flush(self) -> None:
        """Send queued messages in as few batches as possible, as long as the peer reads them."""
        call = self._call
        if call is None:
            return
        stream = call.stream
        turn_ends_at = self.sent_bytes + TURN_BYTES
        while not stream.queue and not call.is_over and (self._queue or self._has_reports):
            batch = self._next_batch()
            self.sent_bytes += len(batch)
            call.send(batch, has_more=True)
            # Write to the socket now. That frees memory for the next batch.
            call.connection.flush()
            if self.sent_bytes >= turn_ends_at:
                self._flush_soon()
                return
        if stream.queue:
            stream.on_drained = self._flush

    @property
    def _has_reports(self) -> bool:
        return bool(self._report or self._disk_usage or self._promises)

    def _next_batch(self) -> bytes:
        """Remove the next batch from the queue, and return it."""
        part = self._queue.take_part() if self._takes_parts else None
        messages = self._queue.take(in_parts=self._takes_parts)
        report, usage, promises = self._report, self._disk_usage, self._promises
        self._report, self._disk_usage, self._promises = b"", None, None
        if not self._queue:
            self._is_loss_told = False
        batch = encode_batch(
            self._identity, self._peer, messages, report, usage=usage, promises=promises, entry_part=part
        )
        return batch.SerializeToString()

    def _tell_loss(self) -> None:
        """Report a lost message to the node, once until the queue is empty or the next attempt begins."""
        if not self._is_loss_told:
            self._is_loss_told = True
            # Called later, because the node may be in its own call of `send`.
            self._loop.call_soon(self._inbox.unreachable, self._peer)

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
