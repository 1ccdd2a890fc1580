"""The steady load. Each key has one writer, which knows what the key may hold."""

import asyncio
import random
import time
from typing import Final

from bench.soak.record import Record
from meteora.client import AsyncClient
from meteora.errors import NotApplied, RequestError

KEYS_PER_WRITER: Final = 1_000
VALUE_BYTES: Final = (64, 512, 512, 4096)


class Writer:
    """A task that writes, removes and reads keys that are only its own."""

    def __init__(self, number: int, seed: int, client: AsyncClient, record: Record) -> None:
        self._number = number
        self._random = random.Random(f"{seed} {number}")
        self._client = client
        self._record = record
        self.may_hold: dict[bytes, set[bytes | None]] = {}

    async def run(self, began_at: float, per_second: float) -> None:
        """Until it is cancelled, at no more than so many requests a second."""
        next_at = time.monotonic() + self._random.random() / per_second
        while True:
            await asyncio.sleep(max(0.0, next_at - time.monotonic()))
            next_at = max(next_at, time.monotonic() - 1.0) + 1.0 / per_second
            await self._request()
            self._record.requests_by_second[int(time.monotonic() - began_at)] += 1

    async def _request(self) -> None:
        key = f"soak/{self._number}/{self._random.randrange(KEYS_PER_WRITER)}".encode()
        choice = self._random.random()
        if choice < 0.3:
            await self.compare(key)
        else:
            size = self._random.choice(VALUE_BYTES)
            await self._write(key, None if choice < 0.4 else self._random.randbytes(size))

    async def compare(self, key: bytes) -> None:
        """Reads a key, and records it if that is not what it may hold."""
        allowed = self.may_hold.get(key, {None})
        try:
            value = await self._client.get(key)
        except RequestError as error:
            self._record.failed.append(f"get: {error}")
            return
        self._record.keys_compared += 1
        if value not in allowed:
            self._record.wrong.append(f"{key!r} has a value of {-1 if value is None else len(value)} bytes")

    async def _write(self, key: bytes, value: bytes | None) -> None:
        before = self.may_hold.get(key, {None})
        self.may_hold[key] = before | {value}
        try:
            await (self._client.delete(key) if value is None else self._client.put(key, value))
        except NotApplied as error:
            self.may_hold[key] = before
            self._record.failed.append(f"write: {error}")
        except RequestError as error:
            self._record.failed.append(f"write: {error}")
        else:
            self.may_hold[key] = {value}
