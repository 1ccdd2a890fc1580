"""Settings that many programs read and watch, and that rarely change."""

from collections.abc import AsyncIterator
from functools import partial
from typing import Final

from bench.results import P50, P99
from bench.workloads.observers import observing, stamp, watcher
from bench.workloads.store import expect, for_each, prefixed
from bench.workloads.turn import Turn, meanwhile

PREFIX: Final = b"/settings/"
SERVICES, KEYS_OF_A_SERVICE = 50, 20
WATCHES: Final = 200
WRITES_A_SECOND: Final = 5

PART: Final = "settings"
GETS: Final = "gets of a setting"
RANGES: Final = "ranges of 20 settings"
CHANGES: Final = "changes to 200 watches, beside gets"


async def run(turn: Turn) -> AsyncIterator[None]:
    """Read single settings, and those of one service, while all watches follow the changes."""
    store, random = turn.store, turn.random
    folders = [PREFIX + b"%02d/" % service for service in range(SERVICES)]
    keys = [folder + b"%02d" % number for folder in folders for number in range(KEYS_OF_A_SERVICE)]
    written: dict[bytes, int] = {}

    async def write(key: bytes) -> None:
        written[key] = (await store.put(key=key, value=stamp() + random.randbytes(200))).header.revision

    async def get() -> None:
        key = random.choice(keys)
        revision = written[key]
        expect((await store.range(key=key)).kvs[0].mod_revision >= revision, True, "a get has the last write")

    async def read_service() -> None:
        expect(len((await store.range(**prefixed(random.choice(folders)))).kvs), KEYS_OF_A_SERVICE, "settings")

    for _ in range(turn.plan.rounds):
        await for_each(keys, write, 32)
        # An event that a compaction overtakes has no `prev_kv`.
        unwatched = max(written.values())
        async with observing(partial(watcher, PREFIX, WATCHES), store.access) as delays:
            async with meanwhile(lambda: write(random.choice(keys)), 1, per_second=WRITES_A_SECOND):
                await turn.load(GETS, get, 64)
                await store.compact(unwatched)
                await turn.load(RANGES, read_service, 64)
            await store.put(key=PREFIX)
        turn.note_latency(CHANGES, P50, 0.5, delays, GETS)
        turn.note_latency(CHANGES, P99, 0.99, delays, GETS)
        yield
