"""Request statistics over a few seconds, by client, host and key prefix."""

from operator import itemgetter
from typing import Final

from google.protobuf.message import Message

from meteora.observability.tally import Grouping, Tally
from meteora.server.activity.record import Record
from meteora.tls import PeerCertificate

KEPT_ROWS: Final = 1_000

Client = tuple[str, tuple[str, int] | None, PeerCertificate | None]
"""User, host and port, and certificate. Port 0 stands for all ports of the host."""


class Sample:
    """The statistics of one sampling interval. Each row counts reads, writes and bytes."""

    def __init__(self, grouping: Grouping, *, by_bytes: bool) -> None:
        weight = itemgetter(2) if by_bytes else _requests
        self._grouping = grouping
        self.clients: Tally[Client] = Tally(KEPT_ROWS, weight)
        self.hosts: Tally[Client] = Tally(KEPT_ROWS, weight)
        self.prefixes: Tally[bytes] = Tally(KEPT_ROWS, weight)
        self.reads = self.writes = self.size_bytes = 0

    def take(self, record: Record) -> None:
        """Count a client request for its client, its host, and the prefix of each key or range start."""
        if record.is_from_peer:
            return
        reads, writes, size_bytes = (0, 1, record.size_bytes) if record.is_audited else (1, 0, record.size_bytes)
        if not size_bytes and isinstance(record.message, Message) and isinstance(record.response, Message):
            size_bytes += record.message.ByteSize() + record.response.ByteSize()
        self.reads += reads
        self.writes += writes
        self.size_bytes += size_bytes
        peer, certificate = record.remote.peer, record.remote.certificate
        self.clients.add((record.user, peer, certificate), reads, writes, size_bytes)
        self.hosts.add((record.user, None if peer is None else (peer[0], 0), certificate), reads, writes, size_bytes)
        prefixes = {self._grouping.prefix_of(each.key) for each in record.named()}
        for prefix in prefixes:
            self.prefixes.add(prefix, reads, writes, size_bytes // len(prefixes))


def _requests(row: list[int]) -> int:
    return row[0] + row[1]
