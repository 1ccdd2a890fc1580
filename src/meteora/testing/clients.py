"""Clients that read and write a few keys, retry like the real client, and record their results.

A retried write keeps its request id, and is flagged as a retry after an attempt with an unknown outcome. Anonymous
clients send no request ids, so they do not retry a write after such an attempt. Each operation ends with the outcome
that a user would see: applied, definitely not applied, or unknown.

A client with `is_crowd` simulates many short-lived clients with one write each. Occasionally one of them delays a retry
until the state machines have probably evicted its session.
"""

import asyncio
from collections.abc import Awaitable, Callable
from enum import Enum
from random import Random

from meteora.errors import NoRoom, NotApplied, Overloaded, RequestError
from meteora.state.command import Command, CommandKind
from meteora.testing.cluster import Cluster, Machine
from meteora.testing.history import History, Operation, OperationKind
from meteora.testing.loop import Process
from meteora.testing.network import ConnectionRefused

OPERATION_SECONDS = 6.0
"""Seconds after which the workload stops retrying an operation, except for a delayed retry (`SLEEPER_RATE`)."""

ATTEMPT_SECONDS = (0.2, 3.0)
"""Minimum and maximum timeout of one attempt, in seconds."""

SHOWN_BYTES = 40
"""Maximum length of a value in the trace."""

CROWD_USERS = 4
CROWD_THINK_SECONDS = 1.0
"""Mean think time of short-lived clients in seconds. It makes session eviction during a request unlikely."""

SLEEPER_RATE = 0.1
"""Probability that a short-lived client waits for session eviction and then retries. Only one waits at a time."""

Serve = Callable[[Machine], Awaitable[bytes | None]]

VALUE_BYTES = (0, 100, 3_000, 100_000)
"""Choices for the padding of a client's large values, in bytes. The last would permanently fill a small store."""

PAUSE_SECONDS = 0.1
"""Upper bound in seconds of the random backoff between attempts."""

THINK_SECONDS = (0.15, 0.5, 1.5)
"""Choices for the mean seconds between the operations of one user."""


class Outcome(Enum):
    """The outcome of an operation as the client sees it."""

    DONE = "done"
    NOT_DONE = "not done"
    UNKNOWN = "unknown"


class _Series:
    """The request ids of one client."""

    def __init__(self, random: Random) -> None:
        self.client_id = random.getrandbits(63) + 1
        self._last_sequence = 0
        self._outstanding: dict[int, None] = {}

    def begin(self) -> int:
        """Allocate a sequence number, which is outstanding until `end`."""
        self._last_sequence += 1
        self._outstanding[self._last_sequence] = None
        return self._last_sequence

    def end(self, sequence: int) -> None:
        del self._outstanding[sequence]

    @property
    def first_outstanding(self) -> int:
        return next(iter(self._outstanding))


class Client:
    """A client with concurrent users. They share one client id, unless the client is anonymous or has `is_crowd`."""

    def __init__(self, cluster: Cluster, number: int, history: History, keys: int, *, is_crowd: bool = False) -> None:
        self.number = number
        self.operations = 0
        self.was_expired = False
        """Whether a node has reported an expired session since the latest operation started."""
        self._cluster = cluster
        self._random: Random = cluster.random
        self._history = history
        self._keys = keys
        self._think_seconds = self._random.choice(THINK_SECONDS)
        self._is_crowd = is_crowd
        self._has_sleeper = False
        self._is_anonymous = number > 1 and self._random.random() < 0.5
        if is_crowd:
            self._think_seconds, self._is_anonymous = CROWD_THINK_SECONDS, False
        self._value_bytes = self._random.choice(VALUE_BYTES[:-1] if cluster.conditions.space_bytes else VALUE_BYTES)
        self._address = f"client{number}"
        self._series = _Series(self._random)
        self._process: Process = cluster.loop.new_process(self._address)
        self._is_stopping = False
        self._users: list[asyncio.Task[None]] = []

    def start(self, users: int) -> None:
        """Start `users` concurrent tasks."""
        self._cluster.loop.call_in(self._process, 0.0, self._begin, users)

    def _begin(self, users: int) -> None:
        self._users = [asyncio.ensure_future(self._work()) for _ in range(users)]

    async def stop(self) -> None:
        """Stop all worker tasks, and wait for their last operations."""
        self._is_stopping = True
        await asyncio.gather(*self._users)

    async def _work(self) -> None:
        while not self._is_stopping:
            await asyncio.sleep(self._random.expovariate(1 / self._think_seconds))
            key = b"key%d" % self._random.randrange(self._keys)
            kind = self._random.choice([OperationKind.GET, OperationKind.PUT, OperationKind.PUT, OperationKind.DELETE])
            await self.operate(kind, key, OPERATION_SECONDS)

    async def operate(self, kind: OperationKind, key: bytes, seconds: float) -> Outcome:
        """Run one operation with retries, and record it in the history."""
        self.operations += 1
        self.was_expired = False
        value = self._new_value() if kind is OperationKind.PUT else None
        operation = self._history.call(self.number, kind, key, value, self._cluster.loop.now)
        self._cluster.trace(f"client {self.number} calls {kind.value} {key!r} {_beginning(value)}")
        if kind is OperationKind.GET:
            outcome, read = await self._read(key, seconds)
        else:
            outcome, read = await self._write(operation, seconds), None
        self._cluster.trace(f"client {self.number}: {kind.value} {key!r} {_beginning(value or read)} {outcome.value}")
        if outcome is Outcome.DONE:
            self._history.returned(operation, self._cluster.loop.now, read)
        elif outcome is Outcome.NOT_DONE:
            self._history.had_no_effect(operation)
        return outcome

    def _new_value(self) -> bytes:
        """Return a unique value, sometimes with padding."""
        name = b"%d.%d." % (self.number, self.operations)
        return name + b"." * self._random.choice([0, 0, self._value_bytes])

    async def _read(self, key: bytes, seconds: float) -> tuple[Outcome, bytes | None]:
        loop = self._cluster.loop
        give_up_at = loop.now + seconds
        while loop.now < give_up_at:
            timeout_seconds = self._random.uniform(*ATTEMPT_SECONDS)

            async def get(machine: Machine, timeout_seconds: float = timeout_seconds) -> bytes | None:
                return await machine.get(key, timeout_seconds)

            try:
                return Outcome.DONE, await self._ask(get, timeout_seconds)
            except (RequestError, ConnectionRefused, TimeoutError):
                await asyncio.sleep(self._random.uniform(0, PAUSE_SECONDS))
        return Outcome.NOT_DONE, None

    async def _ask(self, serve: Serve, timeout_seconds: float) -> bytes | None:
        address = self._random.choice(self._cluster.addresses())
        return await self._cluster.call(self._process, self._address, address, serve, timeout_seconds)

    async def _write(self, operation: Operation, seconds: float) -> Outcome:
        series = _Series(self._random) if self._is_crowd else self._series
        sequence = series.begin()
        try:
            outcome = await self._write_as(series, sequence, operation, seconds)
            if self._is_crowd and not self._has_sleeper and self._random.random() < SLEEPER_RATE:
                # Retry as if the response had been lost.
                await self._sleep()
                outcome = await self._write_as(
                    series, sequence, operation, seconds, is_in_doubt=outcome is not Outcome.NOT_DONE
                )
            return outcome
        finally:
            series.end(sequence)

    async def _sleep(self) -> None:
        """Wait until new clients have probably evicted this client's session, or until `stop` is called."""
        self._has_sleeper = True
        # A quarter of the operations are reads, which create no session.
        last = self.operations + 1.5 * self._cluster.max_sessions
        while self.operations < last and not self._is_stopping:  # noqa: ASYNC110  time is simulated
            await asyncio.sleep(CROWD_THINK_SECONDS)
        self._has_sleeper = False

    async def _write_as(
        self, series: _Series, sequence: int, operation: Operation, seconds: float, *, is_in_doubt: bool = False
    ) -> Outcome:
        loop = self._cluster.loop
        give_up_at = loop.now + seconds
        while loop.now < give_up_at and not (is_in_doubt and self._is_anonymous):
            timeout_seconds = self._random.uniform(*ATTEMPT_SECONDS)
            command = _command(series, sequence, operation, is_in_doubt)
            try:
                await self._ask(self._writing(command, timeout_seconds), timeout_seconds)
            except (NotApplied, NoRoom, Overloaded, ConnectionRefused):
                await asyncio.sleep(self._random.uniform(0, PAUSE_SECONDS))
            except (RequestError, TimeoutError) as error:
                is_in_doubt = True
                self.was_expired |= "earlier writes is gone" in str(error)
            else:
                if not self._is_anonymous:
                    self._cluster.invariants.acknowledged(series.client_id, sequence)
                return Outcome.DONE
        return Outcome.UNKNOWN if is_in_doubt else Outcome.NOT_DONE

    def _writing(self, command: Command, timeout_seconds: float) -> Serve:
        """Return the handler that performs the write on the receiving machine."""

        async def write(machine: Machine) -> None:
            if self._is_anonymous:
                await machine.write_anonymously(command.kind, command.key, command.value, timeout_seconds)
            else:
                await machine.write(command, timeout_seconds)

        return write


def _command(series: _Series, sequence: int, operation: Operation, is_retry: bool) -> Command:
    kind = CommandKind.PUT if operation.kind is OperationKind.PUT else CommandKind.DELETE
    value = operation.value or b""
    return Command(kind, series.client_id, sequence, series.first_outstanding, is_retry, operation.key, value)


def _beginning(value: bytes | None) -> str:
    """Abbreviate a value for the trace. This must be cheap, because it also runs when tracing is off."""
    return repr(value and value[:SHOWN_BYTES])[:SHOWN_BYTES]
