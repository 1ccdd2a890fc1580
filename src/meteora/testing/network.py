"""The simulated network, with loss, delay, duplication and partitions, and each node's `Transport` on it.

Peer streams open, fail and reconnect like real streams, and the node gets the same notifications. The network is less
reliable than TCP: packets may be silently lost, delayed, reordered or duplicated. Raft messages pass through the real
wire format, so a node receives only encoded fields, and an encoding error fails the run.

As in the real transport, entries and other messages use separate connections, each with its own order and bandwidth.
"""

from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from random import Random
from typing import Protocol

from meteora.raft.entry import entries_bytes
from meteora.raft.message import Message, MessageKind
from meteora.raft.reads import is_leader_lease_context
from meteora.testing.bandwidth import Pipe
from meteora.testing.loop import Process, SimulatedLoop
from meteora.testing.snapshot_streams import SnapshotEndpoint, send_snapshot
from meteora.transport.channel import BULK_KINDS
from meteora.transport.codec import IncomingEntries
from meteora.transport.incoming import PeerReceiver
from meteora.transport.interface import (
    DiskUsage,
    Identity,
    Inbox,
    OutgoingSnapshot,
    Promises,
    Refusal,
    SnapshotNotSent,
    Transport,
)
from meteora.transport.packed import pack_batch, pack_message, unpack_batch

CONNECT_TIMEOUT_SECONDS = 3.0
"""Timeout for connecting and completing the handshake, in seconds."""

FIRST_PAUSE_SECONDS = 0.05
MAX_PAUSE_SECONDS = 1.0
"""Maximum reconnect backoff in seconds, modelled on the real transport."""


MAX_DUPLICATE_SECONDS = 5.0
"""Maximum delay of a duplicate packet, in seconds."""

ANSWERS = frozenset({MessageKind.APPEND_RESPONSE, MessageKind.HEARTBEAT_RESPONSE})
"""The responses that confirm a leader's authority."""


class ConnectionRefused(Exception):
    """No node listens at the address, so the request was not delivered."""


class Endpoint(Protocol):
    """The listener at an address."""

    process: Process
    identity: Identity
    inbox: Inbox
    snapshots: SnapshotEndpoint


class Network:
    """The connections between addresses, and their quality."""

    def __init__(self, loop: SimulatedLoop, random: Random, faults: Counter[str]) -> None:
        self.loop = loop
        self.random = random
        self.faults = faults
        self.endpoints: dict[str, Endpoint] = {}
        """Listeners by Raft address."""
        self.cut: set[tuple[str, str]] = set()
        """The partitioned links, as (sender, receiver) addresses."""
        self.mean_delay_seconds = 0.002
        self.bytes_per_second: int | None = None
        """Bandwidth of each connection between peers; None: unlimited."""
        self.sent_bytes = 0
        self.loss_rate = 0.0
        self.duplicate_rate = 0.0
        self.reorder_rate = 0.0
        self.chunk_corruption_rate = 0.0
        """Probability that a snapshot chunk is corrupted in transit."""
        self.detour_seconds: Callable[[Message], float] = lambda _message: 0.0
        """A function that returns a message's extra delay in seconds."""
        self.late_answer_seconds: dict[int, float] = {}
        """Maximum extra delay of responses to a leader in seconds, by the leader's node id."""
        self.on_delivery: Callable[[Sequence[Message]], None] = lambda _messages: None
        """Callback for every delivered batch of Raft messages."""

    def heal(self) -> None:
        """Clear all network faults."""
        self.cut.clear()
        self.bytes_per_second = None
        self.mean_delay_seconds = 0.002
        self.loss_rate = self.duplicate_rate = self.reorder_rate = self.chunk_corruption_rate = 0.0
        self.detour_seconds = lambda _message: 0.0
        self.late_answer_seconds.clear()

    def passes(self, sender: str, receiver: str) -> bool:
        """Decide whether a packet gets through, given the partitions and the loss rate."""
        if (sender, receiver) in self.cut:
            self.faults["dropped by a partition"] += 1
            return False
        if self.random.random() < self.loss_rate:
            self.faults["lost"] += 1
            return False
        return True

    def extra_seconds(self, message: Message) -> float:
        """Return a message's extra delay in seconds."""
        if message.receiver in self.late_answer_seconds and message.kind in ANSWERS:
            # Delay the responses that confirm a read the most. Earlier responses keep the leader from stepping down.
            is_for_read = bool(message.context) and not is_leader_lease_context(message.context)
            return self.random.uniform(0.7 * is_for_read, 1) * self.late_answer_seconds[message.receiver]
        return self.detour_seconds(message)

    def delay_seconds(self) -> float:
        """Return a random packet latency."""
        return self.random.expovariate(1 / self.mean_delay_seconds)

    def spoils(self) -> bool:
        """Decide whether a snapshot chunk is corrupted in transit."""
        is_spoilt = self.random.random() < self.chunk_corruption_rate
        self.faults["chunk corrupted"] += is_spoilt
        return is_spoilt

    def snapshot_receiver(self, address: str) -> SnapshotEndpoint | None:
        """Return the receiver of snapshots at this address."""
        endpoint = self.endpoints.get(address)
        return None if endpoint is None else endpoint.snapshots


class SimulatedTransport(Transport):
    """The streams of one node to its peers."""

    def __init__(
        self, network: Network, process: Process, identity: Identity, inbox: Inbox, chunk_bytes: int = 1 << 18
    ) -> None:
        """Create a transport that sends snapshots in chunks of about `chunk_bytes`."""
        self._network = network
        self.process = process
        self.identity = identity
        self.inbox = inbox
        # Join requests do not use this receiver (see `meteora.testing.peer_calls`).
        self.snapshots = SnapshotEndpoint(process, PeerReceiver(identity, inbox))  # type: ignore[abstract]
        self.on_send: Callable[[Message], None] = lambda _message: None
        """Callback for every message, at the time when the node sends it."""
        self._chunk_bytes = chunk_bytes
        self._streams: dict[int, _Stream] = {}

    def send(self, messages: Sequence[Message]) -> None:
        """Send messages, grouped by peer. Drop messages to unknown peers."""
        packets: dict[int, list[Message]] = {}
        for message in messages:
            self.on_send(message)
            packets.setdefault(message.receiver, []).append(message)
        for peer, packet in packets.items():
            if peer in self._streams:
                self._streams[peer].send(packet)

    def report(self, report: bytes) -> None:
        """Send a state report to all connected peers as a separate packet."""
        for stream in self._streams.values():
            stream.report(report)

    def report_disk_usage(self, usage: DiskUsage) -> None:
        """Send the disk usage to all connected peers."""
        for stream in self._streams.values():
            stream.report(usage)

    def report_promises(self, promises: Promises) -> None:
        """Send lower bounds on this node's persisted term and log to all connected peers."""
        for stream in self._streams.values():
            stream.report(promises)

    def set_peers(self, addresses: Mapping[int, str]) -> None:
        """Open and close streams to match `addresses`."""
        for peer, stream in list(self._streams.items()):
            if addresses.get(peer) != stream.address:
                stream.close()
                del self._streams[peer]
        for peer, address in addresses.items():
            if peer not in self._streams:
                self._streams[peer] = _Stream(self._network, self, peer, address)

    def disconnected(self) -> Collection[int]:
        """Return the peers to which no stream is open."""
        return [peer for peer, stream in self._streams.items() if not stream.is_open]

    async def send_snapshot(self, peer: int, snapshot: OutgoingSnapshot) -> None:
        """Send a snapshot on a separate call (`meteora.testing.snapshot_streams`)."""
        stream = self._streams.get(peer)
        if stream is None:
            raise SnapshotNotSent(f"node {peer} is no longer a peer")
        await send_snapshot(
            self._network,
            self.process,
            self.identity,
            snapshot,
            peer=peer,
            address=stream.address,
            chunk_bytes=self._chunk_bytes,
        )

    async def close(self) -> None:
        """Close all streams."""
        self.set_peers({})


Packet = list[Message] | bytes | DiskUsage | Promises
"""A packet's payload: Raft messages, a state report, disk usage or `Promises`."""


class _Stream:
    """A stream to one peer. Until it is closed, it is connecting, open, or backing off."""

    def __init__(self, network: Network, owner: SimulatedTransport, peer: int, address: str) -> None:
        self.address = address
        self._network = network
        self._owner = owner
        self._peer = peer
        self._queue: list[Message] = []
        self._attempt = 0
        self.is_open = self._is_pausing = self._is_closed = False
        self._is_loss_reported = False
        self._pause_seconds = FIRST_PAUSE_SECONDS
        self._control, self._bulk = Pipe(network), Pipe(network)
        self._last_arrivals = {self._control: 0.0, self._bulk: 0.0}
        self._reported_refusal: Refusal | None = None
        self._endpoint: Endpoint | None = None
        """The endpoint that has accepted this node. The stream breaks when another process has its address."""
        self._dial()

    def send(self, packet: list[Message]) -> None:
        if self._is_pausing:
            self._report_unreachable()
        elif self.is_open:
            self._transmit(packet)
        else:
            self._queue += packet

    def report(self, report: bytes | DiskUsage | Promises) -> None:
        if self.is_open:
            self._transmit(report)

    def close(self) -> None:
        self._is_closed = True
        self._queue.clear()

    # Opening

    def _dial(self) -> None:
        if self._is_closed:
            return
        self._is_pausing = self._is_loss_reported = False
        self._attempt += 1
        network, attempt = self._network, self._attempt
        network.loop.call_later(CONNECT_TIMEOUT_SECONDS, self._time_out, attempt)
        if network.passes(self._owner.identity.raft_address, self.address):
            network.loop.call_in(network.loop.outside, network.delay_seconds(), self._deliver_handshake, attempt)

    def _time_out(self, attempt: int) -> None:
        if attempt == self._attempt and not self.is_open:
            self.end(attempt)

    def _deliver_handshake(self, attempt: int) -> None:
        """Deliver the handshake to the listener at the address, or fail the attempt if there is none."""
        endpoint = self._network.endpoints.get(self.address)
        if endpoint is None:
            self._answer(self.end, attempt)
        else:
            self._network.loop.call_in(endpoint.process, 0.0, self._introduce, endpoint, attempt)

    def _introduce(self, endpoint: Endpoint, attempt: int) -> None:
        """Accept or reject the handshake. This runs in the receiver's process."""
        refusal = self._refusal_of(endpoint)
        if refusal is None:
            self._endpoint = endpoint
            sender = self._owner.identity
            known = endpoint.inbox.introduced(sender.node_id, sender.instance_id, sender.raft_address, sender.release)
            self._answer(self._welcome, attempt, endpoint.identity.run_id, known)
        else:
            self._answer(self._refused, attempt, refusal)

    def _refusal_of(self, endpoint: Endpoint) -> Refusal | None:
        sender = self._owner.identity
        if endpoint.identity.cluster_id != sender.cluster_id:
            endpoint.inbox.called_by_other_cluster(sender.cluster_id, self._peer)
            return Refusal.FOREIGN_CLUSTER
        if endpoint.identity.node_id != self._peer:
            return Refusal.WRONG_RECEIVER
        return endpoint.inbox.admits(sender.node_id, sender.instance_id, sender.release.level, sender.run_id)

    def _answer(self, callback: Callable[..., None], *arguments: object) -> None:
        """Run a callback in the sender's process, unless the network drops the response."""
        network = self._network
        if network.passes(self.address, self._owner.identity.raft_address):
            network.loop.call_in(self._owner.process, network.delay_seconds(), callback, *arguments)

    def _welcome(self, attempt: int, run_id: int, promises: Promises) -> None:
        is_awaited = attempt == self._attempt and not (self._is_pausing or self._is_closed)
        if is_awaited and self._owner.inbox.welcomed(self._peer, run_id, promises):
            self.is_open = True
            self._reported_refusal = None
            self._pause_seconds = FIRST_PAUSE_SECONDS
            queue, self._queue = self._queue, []
            if queue:
                self._transmit(queue)

    def _refused(self, attempt: int, refusal: Refusal) -> None:
        if attempt == self._attempt and not self._is_closed:
            if refusal is not self._reported_refusal:
                self._reported_refusal = refusal
                self._owner.inbox.refused(self._peer, refusal, "simulated")
            self.end(attempt)

    def end(self, attempt: int) -> None:
        """Fail a connection attempt or its open stream, and reconnect after a backoff."""
        if attempt != self._attempt or self._is_closed or self._is_pausing:
            return
        self.is_open, self._is_pausing = False, True
        self._queue.clear()
        self._control.clear()
        self._bulk.clear()
        self._report_unreachable()
        self._network.loop.call_later(self._pause_seconds * self._network.random.uniform(0.5, 1), self._dial)
        self._pause_seconds = min(2 * self._pause_seconds, MAX_PAUSE_SECONDS)

    def _report_unreachable(self) -> None:
        if not self._is_loss_reported:
            self._is_loss_reported = True
            self._network.loop.call_soon(self._owner.inbox.unreachable, self._peer)

    # Transmission

    def _transmit(self, packet: Packet) -> None:
        network = self._network
        if not network.passes(self._owner.identity.raft_address, self.address):
            # Packets are lost silently until the sender detects the dead connection.
            if network.random.random() < 0.2:
                self.end(self._attempt)
            return
        if not isinstance(packet, list):
            self._launch(packet, self._control)
            return
        parts: dict[Pipe, list[Message]] = {}
        for message in self._send_delayed(packet):
            parts.setdefault(self._bulk if message.kind in BULK_KINDS else self._control, []).append(message)
        for pipe, messages in parts.items():
            size_bytes = sum(entries_bytes(message.entries) for message in messages)
            pipe.send(size_bytes, partial(self._launch, messages, pipe))

    def _launch(self, packet: Packet, pipe: Pipe) -> None:
        network = self._network
        self._post(packet, self._arrival(pipe))
        if network.random.random() < network.duplicate_rate:
            network.faults["duplicated"] += 1
            self._post(packet, min(network.delay_seconds() * 100, MAX_DUPLICATE_SECONDS))

    def _send_delayed(self, messages: list[Message]) -> list[Message]:
        """Send each message that has an extra delay separately, and return the remaining messages."""
        detours = [self._network.extra_seconds(message) for message in messages]
        if not any(detours):
            return messages
        for message, seconds in zip(messages, detours, strict=True):
            if seconds:
                self._network.faults["delayed"] += 1
                self._post([message], self._network.delay_seconds() + seconds)
        return [message for message, seconds in zip(messages, detours, strict=True) if not seconds]

    def _arrival(self, pipe: Pipe) -> float:
        """Return the next packet's delay, which preserves the order unless reordering is injected."""
        network = self._network
        delay_seconds = network.delay_seconds()
        if network.random.random() < network.reorder_rate:
            network.faults["reordered"] += 1
            return delay_seconds * 10
        arrival = self._last_arrivals[pipe] = max(self._last_arrivals[pipe], network.loop.now + delay_seconds)
        return arrival - network.loop.now

    def _post(self, packet: Packet, delay_seconds: float) -> None:
        self._network.loop.call_in(
            self._network.loop.outside, delay_seconds, self._arrive, packet, self._attempt, self._endpoint
        )

    def _arrive(self, packet: Packet, attempt: int, addressee: Endpoint | None) -> None:
        """Deliver a packet to its original endpoint, never to a later process at the same address."""
        if addressee is None or self._network.endpoints.get(self.address) is not addressee:
            self._answer(self.end, attempt)
        else:
            self._network.loop.run_in(addressee.process, self._take, addressee, packet, attempt)

    def _take(self, endpoint: Endpoint, packet: Packet, attempt: int) -> None:
        """Pass a packet to the inbox, unless the sender is now rejected. This runs in the receiver's process."""
        refusal = self._refusal_of(endpoint)
        if refusal is not None:
            self._answer(self._refused, attempt, refusal)
            return
        sender = self._owner.identity.node_id
        if isinstance(packet, bytes):
            endpoint.inbox.reported(sender, packet)
        elif isinstance(packet, DiskUsage):
            endpoint.inbox.disk_usage_reported(sender, packet)
        elif isinstance(packet, Promises):
            endpoint.inbox.promises_reported(sender, self._owner.identity.instance_id, packet)
        else:
            batch = pack_batch([pack_message(message, {}) for message in packet])
            messages = unpack_batch(batch, sender, self._peer, IncomingEntries())
            self._network.on_delivery(messages)
            endpoint.inbox.receive(sender, messages, self._owner.identity.instance_id)
