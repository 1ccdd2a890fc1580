"""Lowered keyspace and watch limits, so that even a small run reaches them constantly.

All nodes of a run use the same limits, because the stored data depends on some of them.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from random import Random
from types import ModuleType
from typing import Final

from meteora.node.watch import stream, watches
from meteora.server.services.etcd import watch as watch_service
from meteora.state.keyspace import changes, compaction, events, history, reads, records, store
from meteora.state.keyspace.cache import versions as latest
from meteora.state.legacy import conversion

_BOUNDS: Final[tuple[tuple[str, tuple[ModuleType, ...], tuple[int, ...]], ...]] = (
    ("INLINE_BYTES", (records, conversion), (50,)),
    ("MAX_CHANGES_BYTES", (history,), (200, 2_000)),
    ("LONG_KEYS", (changes, store), (0, 2, 1_000)),
    ("PAGE_KEYS", (changes,), (1, 3)),
    ("CACHED_KEYS", (latest,), (1, 4)),
    ("SKIPPED_VERSIONS", (records,), (2, 8)),
    ("PAGE_RECORDS", (compaction,), (1, 10)),
    ("PAGE_KEYS", (conversion,), (1, 3)),
    ("PAGE_KEYS", (reads,), (1, 3)),
    ("PAGE_CHANGES", (events,), (1, 10)),
    ("REST_CHANGES", (events,), (1, 10)),
    ("LIVE_BYTES", (watches,), (1_000, 10_000)),
    ("PART_BYTES", (watches,), (200, 2_000)),
    ("MAX_STREAM_BYTES", (watches,), (500, 5_000)),
    ("MAX_QUEUED_BYTES", (watches,), (2_000, 20_000)),
    ("NEAR_REVISIONS", (watches,), (0,)),
    ("JOINED_EVENTS", (events,), (2, 1_000)),
    ("LONG_BYTES", (watch_service,), (700, 5_000)),
    ("FRAGMENT_BYTES", (watch_service,), (50, 500)),
    ("LAGGING_RESPONSES", (stream,), (0, 3)),
    ("BACKLOG_BYTES", (stream,), (1_000, 5_000)),
)
"""For each limit: its name, the modules that hold it, and the values to choose from."""


@contextmanager
def low_bounds(random: Random) -> Iterator[None]:
    """Override the limits in `_BOUNDS` within the block, with a probability of 70%."""
    before = []
    if random.random() < 0.7:
        for name, modules, choices in _BOUNDS:
            bound = random.choice(choices)
            for module in modules:
                before.append((module, name, getattr(module, name)))
                setattr(module, name, bound)
    try:
        yield
    finally:
        for module, name, bound in before:
            setattr(module, name, bound)
