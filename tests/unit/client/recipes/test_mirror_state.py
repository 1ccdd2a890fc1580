"""The states of a mirror, compared with copies of a `dict`."""

import tracemalloc
from random import Random
from types import MappingProxyType

from meteora.client import Entry
from meteora.client.recipes.mirror_state import MirrorState


def test_each_state_stays_equal_to_its_dict():
    random, state, model, kept = Random(1), MirrorState(), {}, []
    for revision in range(300):
        keys = [str(random.randrange(500)) for _ in range(10)]
        changes = [(key, random.choice([None, Entry(key, b"", revision, 0, 0)])) for key in keys]
        state = state.changed(changes)
        for key, entry in changes:
            model[key] = entry
            if entry is None:
                del model[key]
        kept.append((MappingProxyType(state), model.copy()))
    for shown, expected in kept:
        assert (len(shown), shown.get("7")) == (len(expected), expected.get("7"))
        assert list(shown.items()) == list(expected.items())
        assert list(reversed(shown)) == list(reversed(expected))
        assert shown == shown.copy() == shown | {} == {} | shown == expected


def test_change_copies_little_of_a_large_state():
    entry = Entry("", b"", 1, 1, 0)
    state = MirrorState().changed((str(key), entry) for key in range(20_000))
    tracemalloc.start()
    try:
        assert "7" not in state.changed([("7", None)])
        assert tracemalloc.get_traced_memory()[1] < 100_000
    finally:
        tracemalloc.stop()
