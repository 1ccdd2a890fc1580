"""The ids of one client's writes, which make retries safe: the cluster applies each id once.

A sequence is outstanding until its write has a final answer. Every write carries the lowest outstanding one, which
tells the cluster the ids that it may forget. Thread-safe.

Invariant: no two processes draw ids from one series, because the cluster would take the second write with an id for a
retry of the first, and drop it. A series is random, and ends when

- the process forks: the child begins its own;
- a connection is made: a process that was saved and resumed twice has lost its connections at least once;
- the clock was set, which happens to a process that is resumed.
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

NameWrite = Callable[[bool], kv_pb2.RequestId]
"""Returns the id of a write for one attempt. The argument is whether an earlier attempt may have been applied."""

CLOCK_JUMP_SECONDS: Final = 0.5
"""Seconds between the changes of the wall clock and the monotonic clock that usual corrections don't cause."""


def random_client_id() -> int:
    """Return a random id for a new series."""
    # 0 means that a request has no id.
    return secrets.randbelow((1 << 64) - 1) + 1


class Series:
    """Ids with one client id, and sequences from 1."""

    def __init__(self, client_id: int) -> None:
        self.client_id = client_id
        self.clock_difference_seconds = clock_difference_seconds()
        # Reentrant, because a signal handler may write, too.
        self._lock = threading.RLock()
        self._outstanding: dict[int, int] = {}
        """The sequences, ascending; the values mean nothing."""
        # A single step, because signal handlers may write, too: no two writes draw the same sequence, and none sees a
        # drawn sequence that is not outstanding.
        self._draw = map(self._outstanding.setdefault, count(1), count(1))

    def named(self, sequence: int, retry: bool) -> kv_pb2.RequestId:
        """Return the id with this sequence, which is outstanding, for one attempt."""
        with self._lock:
            first = next(iter(self._outstanding), sequence)
        return kv_pb2.RequestId(client_id=self.client_id, sequence=sequence, first_outstanding=first, retry=retry)

    def begin(self) -> int:
        """Draw a sequence, which is outstanding from now on."""
        with self._lock:
            return next(self._draw)

    def begin_all(self, count: int) -> list[int]:
        """Draw so many sequences, which are outstanding from now on."""
        with self._lock:
            return list(islice(self._draw, count))

    @property
    def first_outstanding(self) -> int:
        """The lowest of the sequences that are outstanding."""
        with self._lock:
            return next(iter(self._outstanding))

    def finish(self, *sequences: int) -> None:
        """Forget sequences whose writes have their final answers."""
        with self._lock:
            for sequence in sequences:
                self._outstanding.pop(sequence, None)


class RequestIds:
    """Draws the ids of one client's writes."""

    def __init__(self, new_client_id: Callable[[], int] = random_client_id) -> None:
        self._new_client_id = new_client_id
        self._holders = PerProcess(lambda: [Series(new_client_id())])

    def new_lease_id(self) -> int:
        """Return a random id for a lease that the client names itself."""
        return self._new_client_id() % (2**63 - 1) + 1

    def issue(self, name: "RequestName | None" = None) -> "RequestName":
        """Give one write an id, outstanding from its first attempt until the context is left.

        `name` is that of a write which was sent before.
        """
        return name or RequestName(self)

    def current(self) -> Series:
        """Return the series that new writes draw from."""
        holder = self._holders.get()
        if abs(clock_difference_seconds() - holder[0].clock_difference_seconds) > CLOCK_JUMP_SECONDS:
            holder[0] = Series(self._new_client_id())
        return holder[0]

    def renew(self) -> None:
        """Begin another series. Writes that may have been applied keep their ids."""
        self._holders.get()[0] = Series(self._new_client_id())


class RequestName:
    """A context in which a write has an id: it gives a function that names the write for one attempt."""

    __slots__ = ("_ids", "_sequence", "_series")

    def __init__(self, ids: RequestIds, series: Series | None = None, sequence: int = 0) -> None:
        self._ids = ids
        self._series = series
        """None before the first attempt."""
        self._sequence = sequence

    def __enter__(self) -> NameWrite:
        return self._name

    def __exit__(self, *_: object) -> None:
        self.finish()

    def finish(self) -> None:
        """Note that the write has its final answer."""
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
    """Return the metadata that names a write by etcd's API."""
    numbers = (request_id.client_id, request_id.sequence, request_id.first_outstanding, int(request_id.retry))
    return b"meteora-request-id", b"%d-%d-%d-%d" % numbers
