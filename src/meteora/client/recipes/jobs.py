"""A queue of jobs on asyncio: each entry under a prefix is one, and one client at a time works on it.

A client claims a job by a lock, whose name is `PREFIX.claims/JOB`. As claims are under the prefix too, a user who may
write jobs may claim them, and a single watch reports both new jobs and abandoned ones.
"""

from collections import Counter
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, suppress
from typing import Final
from urllib.parse import quote

from meteora.client.aio.calls import AsyncCalls
from meteora.client.aio.reader import read_entry
from meteora.client.aio.retrying import retry_forever
from meteora.client.core.arguments import as_bytes, key_text
from meteora.client.core.etcd_methods import RANGE
from meteora.client.entries import Condition, Entry, Write
from meteora.client.errors import Conflict, HistoryGone, LockBusy
from meteora.client.recipes.blocks import async_block
from meteora.client.recipes.lock import AsyncLock, locking
from meteora.client.recipes.watch import watching
from meteora.client.users import end_of_prefix
from meteora.pb.etcd import rpc_pb2

PAGE_KEYS: Final = 500
"""Keys per read. A client takes any free job among them, so that clients rarely compete for one."""


class AsyncJob(AsyncLock):
    """An entry that no other client works on."""

    def __init__(self, lock: AsyncLock, item: Entry) -> None:
        super().__init__(lock._calls, lock.name, lock.lease, lock.fence)  # noqa: SLF001  it is the same lock
        self.item = item
        """The entry to process."""
        self._revision = item.revision
        """The revision of the last change of the entry by this job."""

    async def transaction(self, *writes: Write, when: Sequence[Condition] = ()) -> int:
        """As `AsyncLock` does it."""
        revision = await super().transaction(*writes, when=when)
        self._note(writes, revision)
        return revision

    def _note(self, writes: Sequence[Write], revision: int) -> None:
        """Note a transaction of this job."""
        if any(key_text(as_bytes(write.key)) == self.item.key for write in writes):
            self._revision = revision


class _Queue:
    """The jobs under a prefix, and the clients that claim them."""

    def __init__(self, calls: AsyncCalls, prefix: bytes | str) -> None:
        self._calls = calls
        self._prefix = as_bytes(prefix)
        self._claims = self._prefix + b".claims/"
        self._jobs: dict[str, bytes] = {}
        """Jobs by the names of their locks."""
        self._claimed: Counter[str] = Counter()
        """Number of clients that hold or want a lock, by its name."""

    async def claim(self, stack: AsyncExitStack, ttl_seconds: float) -> AsyncJob:
        """Return a job once there is a free one. `stack` gives it back."""
        free = await self._free()
        while True:
            name = free.pop(int(self._calls.chance() * len(free)))
            with suppress(LockBusy):
                async with AsyncExitStack() as attempt:
                    locked = locking(self._calls, name, b"", ttl_seconds, wait_seconds=0, is_known=True)
                    lock = await attempt.enter_async_context(locked)
                    # Another client may have finished it since it was listed.
                    item = await read_entry(self._calls, self._jobs[name])
                    if item is not None:
                        stack.push_async_exit(attempt.pop_all())
                        return AsyncJob(lock, item)
            free = free or await retry_forever(self._calls, self._free)

    async def _free(self) -> list[str]:
        """Return the names of the locks of some free jobs. Wait if there are none."""
        while True:
            with suppress(HistoryGone):
                revision = await self._list()
                async with watching(self._calls, prefix=self._prefix, after=revision) as changes:
                    while not (free := [name for name in self._jobs if not self._claimed[name]]):
                        change = await anext(changes)
                        self._note(as_bytes(change.key), is_there=change.entry is not None)
                return free

    async def _list(self) -> int:
        """Read keys until a free job is among them, or to the end. Return their revision."""
        self._jobs.clear()
        self._claimed.clear()
        key, revision = self._prefix or b"\x00", 0
        while True:
            request = rpc_pb2.RangeRequest(
                key=key, range_end=end_of_prefix(self._prefix), revision=revision, limit=PAGE_KEYS, keys_only=True
            )
            response = await self._calls.ask(RANGE, request)
            revision = revision or response.header.revision
            for pair in response.kvs:
                self._note(pair.key, is_there=True)
            # The claims come first.
            if not response.more or not all(self._claimed[name] for name in self._jobs):
                return revision
            key = response.kvs[-1].key + b"\x00"

    def _note(self, key: bytes, *, is_there: bool) -> None:
        if key.startswith(self._claims):
            self._claimed[key_text(key).rpartition("/")[0]] += 1 if is_there else -1
            return
        # The names of locks must not contain one another, and those of jobs may.
        name = key_text(self._claims) + quote(key[len(self._prefix) :], safe="")
        if is_there:
            self._jobs[name] = key
        else:
            self._jobs.pop(name, None)


@async_block("client.take(...) as job")
async def taking(calls: AsyncCalls, prefix: bytes | str, ttl_seconds: float) -> AsyncIterator[AsyncJob]:
    """Have a job while a block runs, and delete it if the block ends well."""
    async with AsyncExitStack() as stack:
        job = await _Queue(calls, prefix).claim(stack, ttl_seconds)
        yield job
        # The block may have deleted the entry. Or another client has put it again, and that is a new job.
        with suppress(Conflict):
            await job.delete(job.item.key, if_revision=job._revision)  # noqa: SLF001  it is for this alone
