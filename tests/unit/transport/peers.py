"""Parts for the tests of this package: an inbox that remembers, and a node that listens on a real port."""

import asyncio
import socket
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress

import grpc
import pytest

from meteora.errors import MeteoraError
from meteora.features import Release
from meteora.pb.peer_pb2_grpc import PeerServiceServicer, add_PeerServiceServicer_to_server
from meteora.raft.entry import Entry
from meteora.raft.message import Message, MessageKind
from meteora.rpc.host import RpcServer
from meteora.transport.channel import MAX_MESSAGE_BYTES
from meteora.transport.dialler import Dialler
from meteora.transport.incoming import PeerReceiver
from meteora.transport.interface import DiskUsage, Identity, IncomingSnapshot, Promises, Refusal
from meteora.transport.outgoing import GrpcTransport
from tests.polling import until

CLUSTER = 0x5EED
SENDER = Identity(CLUSTER, node_id=1, instance_id=2**64 - 1, raft_address="127.0.0.1:7001")


class RecordingInbox:
    """Remembers what it is told; refuses the senders in `refusals`."""

    def __init__(self) -> None:
        self.batches: list[tuple[int, list[Message]]] = []
        self.lost: list[int] = []
        self.reports: list[tuple[int, bytes]] = []
        self.usages: list[tuple[int, DiskUsage]] = []
        self.refused_by: list[tuple[int, Refusal, str]] = []
        self.refusals: dict[int, Refusal] = {}
        self.instance_ids: dict[int, int] = {}
        self.addresses: dict[int, str] = {}
        self.releases: dict[int, Release] = {}
        self.incoming: dict[bytes, IncomingSnapshot] = {}

    @property
    def messages(self) -> list[Message]:
        return [message for _, batch in self.batches for message in batch]

    def admits(self, sender: int, instance_id: int, level: int, run_id: int) -> Refusal | None:
        self.instance_ids[sender] = instance_id
        return self.refusals.get(sender)

    def introduced(self, sender: int, instance_id: int, raft_address: str, release: Release) -> Promises:
        self.releases[sender] = release
        self.addresses[sender] = raft_address
        return Promises()

    def welcomed(self, peer: int, run_id: int, promises: Promises) -> bool:
        return True

    def promises_reported(self, sender: int, instance_id: int, promises: Promises) -> None:
        pass

    def receive(self, sender: int, messages: Sequence[Message], instance_id: int = 0) -> None:
        self.batches.append((sender, list(messages)))

    def offered(self, sender: int, term: int, manifest: bytes) -> IncomingSnapshot:
        if manifest not in self.incoming:
            raise MeteoraError(f"term {term} of node {sender} is over")
        return self.incoming[manifest]

    def reported(self, sender: int, report: bytes) -> None:
        self.reports.append((sender, report))

    def disk_usage_reported(self, sender: int, usage: DiskUsage) -> None:
        self.usages.append((sender, usage))

    def unreachable(self, peer: int) -> None:
        self.lost.append(peer)

    def called_by_other_cluster(self, cluster_id: int, receiver: int) -> None:
        pass

    def refused(self, peer: int, refusal: Refusal, detail: str) -> None:
        self.refused_by.append((peer, refusal, detail))


@asynccontextmanager
async def serving(servicer: PeerServiceServicer, port: int = 0) -> AsyncIterator[str]:
    """The address at which grpcio serves the servicer, as earlier releases could; 0 for a free port."""
    # A grpc.aio server hangs up on a client that pings more often than it answers.
    options = (("grpc.max_receive_message_length", MAX_MESSAGE_BYTES), ("grpc.http2.max_ping_strikes", 0))
    server = grpc.aio.server(options=options)
    add_PeerServiceServicer_to_server(servicer, server)
    bound_port = server.add_insecure_port(f"127.0.0.1:{port}")
    await server.start()
    try:
        yield f"127.0.0.1:{bound_port}"
    finally:
        await server.stop(None)


@asynccontextmanager
async def listening(
    inbox: RecordingInbox, node_id: int = 2, *, cluster_id: int = CLUSTER, port: int = 0
) -> AsyncIterator[str]:
    """The address of a node whose peers' messages go to `inbox`."""
    server = RpcServer("127.0.0.1", port, MAX_MESSAGE_BYTES)
    identity = Identity(cluster_id, node_id, instance_id=0, raft_address="127.0.0.1:7002")
    add_PeerServiceServicer_to_server(PeerReceiver(identity, inbox), server)
    await server.start()
    try:
        yield f"127.0.0.1:{server.port}"
    finally:
        await server.stop(0.0)


@asynccontextmanager
async def sending(inbox: RecordingInbox, peers: dict[int, str]) -> AsyncIterator[GrpcTransport]:
    """The transport of node 1 with these peers."""
    transport = GrpcTransport(SENDER, inbox, Dialler())
    transport.set_peers(peers)
    try:
        yield transport
    finally:
        await transport.close()


@contextmanager
def black_hole() -> Iterator[str]:
    """An address where connections are made, by the kernel, but where nobody ever accepts one."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield f"127.0.0.1:{listener.getsockname()[1]}"


def unused_address() -> str:
    """An address where nobody listens."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return f"127.0.0.1:{listener.getsockname()[1]}"


class Cable:
    """Carries bytes to an address, until it is cut: then neither end hears of the other, nor that the cable was cut."""

    def __init__(self, target: str) -> None:
        self._target = target
        self._is_whole = asyncio.Event()
        self._is_whole.set()
        self._writers: list[asyncio.StreamWriter] = []

    @asynccontextmanager
    async def laid(self) -> AsyncIterator[str]:
        """The address of the near end."""
        server = await asyncio.start_server(self._connect, "127.0.0.1", 0)
        try:
            yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        finally:
            server.close()
            self._is_whole.set()
            for writer in self._writers:
                writer.close()
            await server.wait_closed()

    def cut(self) -> None:
        self._is_whole.clear()

    def stall_newest(self) -> None:
        """Stop reading the newest connection."""
        self._writers[-2].transport.pause_reading()

    def mend(self) -> None:
        self._is_whole.set()

    async def _connect(self, near_reader: asyncio.StreamReader, near_writer: asyncio.StreamWriter) -> None:
        host, _, port = self._target.rpartition(":")
        far_reader, far_writer = await asyncio.open_connection(host, port)
        self._writers += [near_writer, far_writer]
        with suppress(ConnectionError):
            await asyncio.gather(self._carry(near_reader, far_writer), self._carry(far_reader, near_writer))

    async def _carry(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while data := await reader.read(65536):
            await self._is_whole.wait()
            writer.write(data)
            await writer.drain()
        writer.close()


async def until_sent(transport: GrpcTransport, inbox: RecordingInbox, receiver: int = 2) -> None:
    """Sends heartbeats until one arrives, as a leader does."""
    count = len(inbox.batches)

    def has_arrived() -> bool:
        transport.send([heartbeat(receiver)])
        return len(inbox.batches) > count

    await until(has_arrived)


def heartbeat(receiver: int = 2, *, commit: int = 0) -> Message:
    return Message(MessageKind.HEARTBEAT, 1, receiver, term=3, commit=commit)


def append(index: int, receiver: int = 2, *, data: bytes = b"x") -> Message:
    """An append of one entry."""
    return Message(
        MessageKind.APPEND, 1, receiver, term=3, index=index - 1, log_term=3, entries=(Entry(3, index, data),)
    )


def events_of(caplog: pytest.LogCaptureFixture) -> list[str]:
    """Return the transport's log lines.

    Not what asyncio logs: gRPC keeps one thread for all loops of a process, and asyncio complains when that has news
    for the closed loop of an earlier test.
    """
    return [record.getMessage() for record in caplog.records if record.name == "meteora.transport"]


def port_of(address: str) -> int:
    return int(address.rpartition(":")[2])
