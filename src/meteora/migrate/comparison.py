"""Key-by-key comparison of a store with its copy."""

from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from operator import attrgetter

from meteora.errors import RequestError
from meteora.migrate.etcd_store import EtcdStore, named
from meteora.pb.etcd import kv_pb2


async def compare(source: EtcdStore, revision: int, copy: EtcdStore, copy_revision: int, fields: Sequence[str]) -> int:
    """Return the number of keys. Raise `RequestError` at the first key that is missing or differs in `fields`."""
    count, compared = 0, attrgetter("key", *fields)
    async with aclosing(_pairs(source, revision)) as originals, aclosing(_pairs(copy, copy_revision)) as copies:
        while True:
            original, copied = await anext(originals, None), await anext(copies, None)
            if original is not None and (copied is None or original.key < copied.key):
                raise RequestError(f"the copy lacks {named(original.key)}")
            if copied is None:
                return count
            if original is None or copied.key < original.key:
                raise RequestError(f"only the copy has {named(copied.key)}")
            if compared(original) != compared(copied):
                field = next(each for each in fields if getattr(original, each) != getattr(copied, each))
                raise RequestError(f"{named(copied.key)} has a different {field} in the copy")
            count += 1


async def _pairs(store: EtcdStore, revision: int) -> AsyncGenerator[kv_pb2.KeyValue, None]:
    async with aclosing(store.pages(revision)) as pages:
        async for page in pages:
            for pair in page:
                yield pair
