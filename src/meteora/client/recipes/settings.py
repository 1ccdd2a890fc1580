"""A program's settings: the last valid result of its function for the values under a prefix. No I/O."""

from collections.abc import Callable
from typing import Any

from meteora.client.core.arguments import as_bytes, key_text
from meteora.observability.logs import get_logger

Parse = Callable[..., object]
"""A function that takes each value as a keyword argument, and raises if the values are invalid."""

_log = get_logger("client")


class Settings:
    """The settings of one mirror or shared state. They outlast a fork, and so do the last valid ones."""

    def __init__(self, prefix: bytes | str, parse: Parse | None, decode: Callable[[bytes], object]) -> None:
        if parse is not None and not callable(parse):
            raise TypeError(f"parse is {parse!r}: expected a function or a class")
        self._prefix = key_text(as_bytes(prefix))
        self._parse = parse
        self._decode = decode
        self._stored: dict[str, bytes] | None = None
        self._valid: tuple[object] | None = None
        self._error: Exception = AttributeError("there are no settings without a function: pass one as `parse`")

    def update(self, read: Callable[[], dict[str, bytes]]) -> None:
        """Parse the values that `read` returns, if they have changed."""
        if self._parse is None or (stored := read()) == self._stored:
            return
        try:
            self._valid = (self._parse(**{name: self._decode(raw) for name, raw in stored.items()}),)
        except Exception as error:  # noqa: BLE001  any error of the program's function means invalid values
            self._error = error
            _log.warning("settings are invalid", prefix=self._prefix, cause=error)
        # This comes last: a fork during the function must parse the values again.
        self._stored = stored

    @property
    def latest(self) -> Any:
        """Return the last valid settings. Raise the function's error if there never were any."""
        if self._valid is None:
            raise self._error.with_traceback(None)
        return self._valid[0]
