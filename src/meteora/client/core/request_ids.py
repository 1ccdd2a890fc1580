"""Request ids, which make write retries safe: the cluster applies each id at most once.

A sequence number is outstanding until its write completes. Every request id carries the lowest outstanding number, so
that the cluster can discard older ids. Thread-safe.

Invariant: two processes must not allocate ids from the same series, because the cluster would drop the second write
with an id as a duplicate. Each series has a random client id. The client starts a new series when:

- the process forks (in the child);
- a connection is lost, which happens at least once if a process is checkpointed and restored twice;
- the wall clock jumps, which happens when a process is restored.
"""

import secrets
import threading
import time
from collections.abc import Callable
from itertools import count, islice
from typing import Final

from meteora.client.core.processes import PerProcess
from meteora.http2 import Header
from meteora.pb import kv_pb2

RequestIdFactory = Callable[[bool], kv_pb2.RequestId]
"""A function that returns a write's request id, given whether an earlier attempt may have been applied."""

CLOCK_JUMP_SECONDS: Final = 0.5
"""Wall clock shift in seconds, against the monotonic clock, that counts as a jump instead of a normal correction."""


def random_client_id() -> int:
    """Return a random nonzero 64-bit client id."""
    # 0 means that a request has no id.
    return secrets.randbelow((1 << 64) - 1) + 1


class Series:
    """A series of request ids: one client id, with sequence numbers starting at 1."""

    def __init__(self, client_id: int) -> None:
        self.client_id = client_id
        self.clock_difference_seconds = clock_difference_seconds()
        # Reentrant, because a signal handler may write, too.
        self._lock = threading.RLock()
        self._outstanding: dict[int, int] = {}
        """Outstanding sequence numbers in ascending order. The values are unused."""
        # Allocate and register a number in one atomic step, because signal handlers may also write. No two writes get
        # the same number, and no write sees a number that is allocated but not yet outstanding.
        self._draw = map(self._outstanding.setdefault, count(1), count(1))

    def named(self, sequence: int, retry: bool) -> kv_pb2.RequestId:
        """Build one attempt's request id for an outstanding sequence number."""
        with self._lock:
            first = next(iter(self._outstanding), sequence)
        return kv_pb2.RequestId(client_id=self.client_id, sequence=sequence, first_outstanding=first, retry=retry)

    def begin(self) -> int:
        """Allocate a sequence number and mark it as outstanding."""
        with self._lock:
            return next(self._draw)

    def begin_all(self, count: int) -> list[int]:
        """Allocate `count` sequence numbers and mark them as outstanding."""
        with self._lock:
            return list(islice(self._draw, count))

    @property
    def first_outstanding(self) -> int:
        """The lowest outstanding sequence number."""
        with self._lock:
            return next(iter(self._outstanding))

    def finish(self, *sequences: int) -> None:
        """Release the sequence numbers of completed writes."""
        with self._lock:
            for sequence in sequences:
                self._outstanding.pop(sequence, None)


class RequestIds:
    """The request id allocator of one client."""

    def __init__(self, new_client_id: Callable[[], int] = random_client_id) -> None:
        self._new_client_id = new_client_id
        self._holders = PerProcess(lambda: [Series(new_client_id())])

    def new_lease_id(self) -> int:
        """Return a random client-chosen lease id."""
        return self._new_client_id() % (2**63 - 1) + 1

    def issue(self, name: "RequestIdHandle | None" = None) -> "RequestIdHandle":
        """Return a context manager for one write's id, which is outstanding from the first attempt until exit.

        Pass `name` to reuse the id from an earlier attempt.
        """
        return name or RequestIdHandle(self)

    def current(self) -> Series:
        """Return the series for new writes. Start a new series if the clock has jumped."""
        holder = self._holders.get()
        if abs(clock_difference_seconds() - holder[0].clock_difference_seconds) > CLOCK_JUMP_SECONDS:
            holder[0] = Series(self._new_client_id())
        return holder[0]

    def renew(self) -> None:
        """Switch to a new client id. Writes that may have been applied keep their request ids."""
        self._holders.get()[0] = Series(self._new_client_id())


class RequestIdHandle:
    """A context manager that owns a write's request id. It provides a function that builds the id for each attempt."""

    __slots__ = ("_ids", "_sequence", "_series")

    def __init__(self, ids: RequestIds, series: Series | None = None, sequence: int = 0) -> None:
        self._ids = ids
        self._series = series
        """The id's series; None before the first attempt."""
        self._sequence = sequence

    def __enter__(self) -> RequestIdFactory:
        return self._name

    def __exit__(self, *_: object) -> None:
        self.finish()

    def finish(self) -> None:
        """Release the id, because the write has completed."""
        if self._series is not None:
            self._series.finish(self._sequence)

    def _name(self, retry: bool) -> kv_pb2.RequestId:
        series = self._series
        if series is None or not retry:
            current = self._ids.current()
            if series is not current:
                # No attempt has been applied, so a new id is safe.
                if series is not None:
                    series.finish(self._sequence)
                series = self._series = current
                self._sequence = series.begin()
        return series.named(self._sequence, retry)


def clock_difference_seconds() -> float:
    """Return how far the wall clock is ahead of the monotonic one."""
    return time.time() - time.monotonic()


def request_id_header(request_id: kv_pb2.RequestId) -> Header:
    """Return the metadata header that carries a request id in etcd's API."""
    numbers = (request_id.client_id, request_id.sequence, request_id.first_outstanding, int(request_id.retry))
    return b"meteora-request-id", b"%d-%d-%d-%d" % numbers
