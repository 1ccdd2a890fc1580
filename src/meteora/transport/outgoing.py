"""The node's `Transport` over gRPC: a `PeerLink` to each of the other members."""

import asyncio
from collections.abc import Callable, Collection, Mapping, Sequence

from meteora.raft.message import Message
from meteora.transport.channel import BULK_KINDS
from meteora.transport.codec import EntryHeaders
from meteora.transport.dialler import Dialler
from meteora.transport.interface import DiskUsage, Identity, Inbox, OutgoingSnapshot, Promises, SnapshotNotSent
from meteora.transport.link import PeerLink
from meteora.transport.outbox import Outbox
from meteora.transport.snapshots import send_snapshot


class GrpcTransport:
    """A `Transport` with one link per peer. It must be created and used on a single event loop.

    The transport owns the link tasks. Each task runs until its link is closed, and none outlives `close`.
    """

    def __init__(
        self, identity: Identity, inbox: Inbox, dialler: Dialler, own_address: Callable[[], str] | None = None
    ) -> None:
        """Create a transport. `own_address`, if given, overrides the address advertised on each new stream."""
        self._own_address = own_address or (lambda: identity.raft_address)
        self._identity = identity
        self._inbox = inbox
        self._dialler = dialler
        self._links: dict[int, PeerLink] = {}
        # The tasks of all links, including links that are closing.
        self._tasks: set[asyncio.Task[None]] = set()

    def send(self, messages: Sequence[Message]) -> None:
        """See `Transport.send`."""
        encoded: EntryHeaders = {}
        used: dict[Outbox, None] = {}
        for message in messages:
            link = self._links.get(message.receiver)
            if link is not None:
                outbox = link.bulk if message.kind in BULK_KINDS else link.control
                outbox.send(message, encoded)
                used[outbox] = None
        for outbox in used:
            outbox.flush()

    def report(self, report: bytes) -> None:
        """See `Transport.report`."""
        for link in self._links.values():
            link.control.report(report)

    def report_disk_usage(self, usage: DiskUsage) -> None:
        """See `Transport.report_disk_usage`."""
        for link in self._links.values():
            link.control.report_disk_usage(usage)

    def report_promises(self, promises: Promises) -> None:
        """See `Transport.report_promises`."""
        for link in self._links.values():
            link.control.report_promises(promises)

    def set_peers(self, addresses: Mapping[int, str]) -> None:
        """See `Transport.set_peers`."""
        for peer, link in list(self._links.items()):
            if addresses.get(peer) != link.address:
                self._links.pop(peer).task.cancel()
        for peer, address in addresses.items():
            if peer not in self._links:
                self._links[peer] = self._open(peer, address)

    @property
    def links(self) -> Mapping[int, PeerLink]:
        """The links, by peer id. Callers must not modify the mapping."""
        return self._links

    def disconnected(self) -> Collection[int]:
        """See `Transport.disconnected`."""
        return [peer for peer, link in self._links.items() if not link.is_connected]

    async def send_snapshot(self, peer: int, snapshot: OutgoingSnapshot) -> None:
        """See `Transport.send_snapshot`."""
        link = self._links.get(peer)
        if link is None:
            raise SnapshotNotSent(f"node {peer} is not a peer")
        await send_snapshot(self._dialler, self._identity, peer, link.address, snapshot)

    async def close(self) -> None:
        """See `Transport.close`."""
        self.set_peers({})
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def _open(self, peer: int, address: str) -> PeerLink:
        link = PeerLink(self._identity, peer, address, self._inbox, self._dialler, own_address=self._own_address)
        self._tasks.add(link.task)
        link.task.add_done_callback(self._ended)
        return link

    def _ended(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if not task.cancelled():
            # A link ends only by cancellation. An error is a bug, which this raises in the loop's exception handler.
            task.result()
