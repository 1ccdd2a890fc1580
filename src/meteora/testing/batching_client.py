"""A program whose tasks read and write a few keys at the same time, so that the real client sends batches."""

import asyncio
from typing import Final

from meteora.errors import OutcomeUnknown, RequestError
from meteora.testing.api import Apis
from meteora.testing.api_clients import SimulatedClient, run_in
from meteora.testing.history import History, OperationKind

THINK_SECONDS: Final = 1.0
"""Mean seconds between two bursts."""

BURST_OPERATIONS: Final = (2, 5)
"""Minimum and maximum number of operations in a burst."""

TIMEOUT_SECONDS: Final = (1.0, 3.0, 6.0)
"""Choices for the timeout of an operation in seconds, including retries."""

_KINDS: Final = (OperationKind.GET, OperationKind.GET, OperationKind.PUT, OperationKind.PUT, OperationKind.DELETE)


class BatchingClient:
    """A client that sends bursts of concurrent operations and records them in a history."""

    def __init__(self, apis: Apis, number: int, history: History, keys: int) -> None:
        """Start the workload."""
        self.operations = 0
        self._cluster = cluster = apis.cluster
        self._number = number
        self._history = history
        self._keys = keys
        self._is_stopping = False
        process = cluster.loop.new_process(f"client{number}")
        self._client = SimulatedClient(apis, process, cluster.random.choice(TIMEOUT_SECONDS))
        self._working = run_in(process, self._work())

    async def stop(self) -> None:
        """Finish the operations in progress."""
        self._is_stopping = True
        await self._working

    async def _work(self) -> None:
        random = self._cluster.random
        # Bursts overlap, so that new requests run concurrently with in-flight batches and retries.
        tasks = []
        while not self._is_stopping:
            for _ in range(random.randint(*BURST_OPERATIONS)):
                operation = self._operate(random.choice(_KINDS), b"key%d" % random.randrange(self._keys))
                tasks.append(asyncio.ensure_future(operation))
            await asyncio.sleep(random.uniform(0, 2 * THINK_SECONDS))
        # A task group would block the cleanup of a failed run.
        await asyncio.gather(*tasks)

    async def _operate(self, kind: OperationKind, key: bytes) -> None:
        self.operations += 1
        cluster, read = self._cluster, None
        value = b"%d.%d." % (self._number, self.operations) if kind is OperationKind.PUT else None
        operation = self._history.call(self._number, kind, key, value, cluster.loop.now)
        try:
            if kind is OperationKind.GET:
                read = await self._client.get(key)
            else:
                await (self._client.delete(key) if value is None else self._client.put(key, value))
        except RequestError as error:
            if not isinstance(error, OutcomeUnknown):
                self._history.had_no_effect(operation)
            cluster.trace(f"client {self._number}: {kind.value} {key!r} {value!r} {type(error).__name__}")
        else:
            self._history.returned(operation, cluster.loop.now, read)
            cluster.trace(f"client {self._number}: {kind.value} {key!r} {(value or read or b'')[:20]!r} done")
