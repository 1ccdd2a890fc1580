"""Warnings attributed to the application code that called the client."""

import inspect
import warnings


def warn(message: str) -> None:
    """Emit a `RuntimeWarning`, skipping the stack frames of the client, `collections` and `contextlib`."""
    frame, level = inspect.currentframe(), 1
    while frame and frame.f_globals.get("__name__", "").startswith(("meteora.client.", "collections.", "contextlib")):
        frame, level = frame.f_back, level + 1
    warnings.warn(message, RuntimeWarning, stacklevel=level)
