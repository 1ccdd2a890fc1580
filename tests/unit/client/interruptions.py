"""A signal handler that runs at a chosen point of the client's code."""

import sys
from collections.abc import Callable
from types import FrameType

import meteora


class Interrupted(BaseException):
    """The error of a signal handler, as KeyboardInterrupt."""


def interrupt(work: Callable[[], object], handler: Callable[[], object], point: int) -> bool:
    """Call `handler` at one point of `work` in the client's code. Return whether there was such a point."""
    seen = 0

    def profile(frame: FrameType, event: str, _: object) -> None:
        nonlocal seen
        if event in ("call", "c_return") and frame.f_code.co_filename.startswith(meteora.__path__[0]):
            seen += 1
            if seen == point:
                sys.setprofile(None)
                handler()

    sys.setprofile(profile)
    try:
        work()
    finally:
        sys.setprofile(None)
    return seen >= point


def fail() -> None:
    raise Interrupted
