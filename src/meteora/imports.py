"""Garbage collector tuning for the CLI's imports.

Modules live as long as the process. Scanning them during the imports, and again at exit, would take a quarter of a
short command's CPU time.
"""

import gc
import sys
from collections.abc import Iterator
from contextlib import contextmanager

owns_process = False
"""Whether `meteora.__main__` runs this process. If an application calls `meteora.cli.run` instead, its objects must
stay collectable.
"""


@contextmanager
def without_collection() -> Iterator[None]:
    """Pause the garbage collector for a block of imports.

    If the block loads a module and `owns_process` is set, freeze all existing objects. Later objects are collected and
    finalised as usual.
    """
    was_enabled, modules = gc.isenabled(), len(sys.modules)
    gc.disable()
    try:
        yield
    finally:
        if owns_process and len(sys.modules) > modules:
            gc.freeze()
        if was_enabled:
            gc.enable()
