"""Errors of the clients cross processes, as those of a process pool do."""

import pickle

import pytest

from meteora.client import Conflict, Entry, LockLost

FOUND = {"there": Entry("there", b"value", 3, 2, 0), "absent": None}


@pytest.mark.parametrize("error", [Conflict(FOUND), LockLost("lost", 7)], ids=["conflict", "lock"])
def test_error_can_be_pickled(error: Exception) -> None:
    error.add_note("a note")
    copy = pickle.loads(pickle.dumps(error))
    assert (type(copy), str(copy), vars(copy)) == (type(error), str(error), vars(error))


def test_conflict_names_different_keys_differently() -> None:
    assert str(Conflict({"a\n": None})) != str(Conflict({r"a\n": None}))
