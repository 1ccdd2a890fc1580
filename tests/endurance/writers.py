"""Writers that know what a store may hold after a crash: all that was acknowledged, and the write under way or not."""

import random
from collections.abc import Mapping

from meteora.client import AsyncClient, Conflict, Delete, Put

KEYS = 16
SMALL_BYTES, LARGE_BYTES = 200, 600_000
"""Values are shorter. Only the first key has large ones: they fill the log, so that it is cut and its files are used
again."""

FILLING_BYTES = 300_000

DELETED_SHARE = 0.1

Changes = dict[str, bytes | None]
"""New values, and None for keys that are deleted."""


class Writer:
    """The only writer of the keys with its prefix."""

    def __init__(self, prefix: str, chance: random.Random) -> None:
        self._prefix, self._chance = prefix, chance
        self._keys = [f"{prefix}{number}" for number in range(KEYS)]
        self._acknowledged: dict[str, bytes] = {}
        self._begun: Changes = {}
        self._revision = 0
        self.writes = 0

    def check(self, found: Mapping[str, bytes]) -> None:
        """Fail unless a store has what it must have, and nothing else. The writer goes on from there."""
        values = {key: value for key, value in found.items() if key.startswith(self._prefix)}
        assert values in (self._acknowledged, self._after()), (
            f"{_shown(values)} instead of {_shown(self._acknowledged)}, perhaps with {_shown(self._begun)}"
        )
        self._acknowledged, self._begun = values, {}

    async def fill(self, client: AsyncClient) -> None:
        """Put a large value for each key. Clusters of all releases can do that."""
        for key in self._keys:
            value = self._acknowledged[key] = self._chance.randbytes(FILLING_BYTES)
            await client.put(key, value)

    async def write(self, client: AsyncClient) -> None:
        """Write, one after the other, until this is cancelled."""
        while True:
            await self._write_refused(client)
            keys = self._chance.sample(self._keys, self._chance.choice((1, 1, 1, 3)))
            self._begun = {key: self._value(key) for key in keys}
            revision = await self._send(client)
            # A delete of absent keys makes no revision.
            least = self._revision + (self._after() != self._acknowledged)
            assert revision >= least, f"revision {revision} after {self._revision}"
            self._acknowledged, self._begun, self._revision = self._after(), {}, revision
            self.writes += 1

    async def _write_refused(self, client: AsyncClient) -> None:
        """Send a write that must have no effect."""
        if not self._acknowledged:
            return
        key = self._chance.choice(list(self._acknowledged))
        try:
            await client.put(key, "refused", if_absent=True)
        except Conflict:
            return
        raise AssertionError(f"{key} was absent")

    async def _send(self, client: AsyncClient) -> int:
        (key, value), *others = self._begun.items()
        if others:
            changes = self._begun.items()
            return await client.transaction(*(Delete(k) if value is None else Put(k, value) for k, value in changes))
        return await (client.delete(key) if value is None else client.put(key, value))

    def _value(self, key: str) -> bytes | None:
        if self._chance.random() < DELETED_SHARE:
            return None
        most_bytes = LARGE_BYTES if key == self._keys[0] else SMALL_BYTES
        return b"%d " % self.writes + self._chance.randbytes(self._chance.randrange(most_bytes))

    def _after(self) -> dict[str, bytes]:
        """Return the values after the write under way."""
        return {key: value for key, value in (self._acknowledged | self._begun).items() if value is not None}


def _shown(values: Mapping[str, bytes | None]) -> str:
    """Return the beginnings of the values, which have the numbers of their writes."""
    return str({key: value and value[:8] for key, value in sorted(values.items())})
