"""A mistake made on purpose: a small patch in memory."""

from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any
from unittest.mock import patch

Mutant = Callable[[], AbstractContextManager[Any]]


def instead(owner: object, name: str, replacement: object) -> Mutant:
    # A method that moves to a base class would leave a mutant that changes nothing.
    assert getattr(owner, name) is not replacement, f"{name} of {owner} already is its replacement"
    return lambda: patch.object(owner, name, replacement)
