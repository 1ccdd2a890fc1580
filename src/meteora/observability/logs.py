"""Structured logging to stderr: one line per event, as readable text or as a JSON object.

An event is a fixed phrase, so that users can search for it. Fields hold the variable data.

    log = get_logger("storage")
    log.warning("slow fsync", took_seconds=0.412)

    2026-11-23T02:33:02.123Z WARN  node 1 storage: slow fsync took_seconds=0.412

Rules:

- An event is one line: no value can start another line or move the cursor.
- Logging never raises. A value that can't be converted is replaced by its type name. A line that can't be written is
  dropped.
- A line is normally written before the call returns, because the last lines before a crash matter most. Routine
  requests are therefore not logged. A node does not wait for a stalled reader
  (`meteora.observability.standard_streams`).
- This module builds on the standard library's `logging`. A program that uses Meteora's client receives these events in
  its own handlers. Warnings and errors from other libraries appear in this format.
"""

import json
import logging
import math
import os
import time
import traceback
from collections.abc import Callable, Hashable, Mapping
from datetime import UTC, datetime
from typing import TYPE_CHECKING, TextIO

from meteora.directory_names import with_names
from meteora.errors import printable
from meteora.observability.etcd_words import with_etcd_words

if TYPE_CHECKING:
    from meteora.config import LogFormat, LogLevel

MAX_VALUE_CHARACTERS = 10_000
"""Length at which field values are truncated. A typical traceback fits."""

MAX_REMEMBERED_EVENTS = 1_000
"""Default number of events that a `OnceLog` remembers: far more than a cluster has peers."""

_NAMESPACE = "meteora"
_LEVELS: dict["LogLevel", int] = {
    "debug": logging.DEBUG,
    "info": logging.INFO,
    "warning": logging.WARNING,
    "error": logging.ERROR,
}


def configure(
    level: "LogLevel",
    log_format: "LogFormat",
    node_id: int | None = None,
    stream: TextIO | None = None,
    *,
    has_etcd_fields: bool = False,
) -> None:
    """Send Meteora's events at `level` and above to `stream` (stderr if None).

    Other libraries' records must also be at least warnings. Each line includes `node_id`, if given. A second call
    replaces the configuration. With `has_etcd_fields`, JSON lines also carry the time and the event under etcd's field
    names.
    """
    handler = _LineHandler(stream)
    handler.setFormatter(_JsonFormatter(node_id, has_etcd_fields) if log_format == "json" else _TextFormatter(node_id))
    root = logging.getLogger()
    for earlier in [each for each in root.handlers if isinstance(each, _LineHandler)]:
        root.removeHandler(earlier)
    root.addHandler(handler)
    # Below warnings, libraries log only their internals.
    root.setLevel(max(_LEVELS[level], logging.WARNING))
    logging.getLogger(_NAMESPACE).setLevel(_LEVELS[level])


def set_default_prefix(prefix: str) -> None:
    """Prefix the warnings that Python prints until `configure` is called."""
    if logging.lastResort is not None:
        logging.lastResort.setFormatter(logging.Formatter(f"{prefix} %(message)s"))


def quieten_grpc() -> None:
    """Limit the logging of gRPC's native library to errors, unless GRPC_VERBOSITY is set.

    The library logs every peer disconnect to stderr in its own format. The variable takes effect only before the first
    import of `grpc`, so call this at program start, not from a library.
    """
    os.environ.setdefault("GRPC_VERBOSITY", "ERROR")


def get_logger(component: str) -> "Logger":
    """Return the logger for a component, such as "storage"."""
    return Logger(logging.getLogger(f"{_NAMESPACE}.{component}"))


class Logger:
    """A structured logger for one component.

    A call below the configured level is cheap, because its fields are not formatted.
    """

    __slots__ = ("_logger",)

    def __init__(self, logger: logging.Logger) -> None:
        self._logger = logger

    def info(self, event: str, /, **fields: object) -> None:
        """Log a normal event, such as a start, an election or a membership change."""
        self._write(logging.INFO, event, fields)

    def warning(self, event: str, /, **fields: object) -> None:
        """Log a non-fatal condition that an operator should check."""
        self._write(logging.WARNING, event, fields)

    def error(self, event: str, /, **fields: object) -> None:
        """Log a failure. The fields should give the cause or the fix."""
        self._write(logging.ERROR, event, fields)

    def exception(self, event: str, /, **fields: object) -> None:
        """Log an unexpected error, with the traceback of the exception that is being handled."""
        self._write(logging.ERROR, event, {**fields, "traceback": traceback.format_exc()})

    def _write(self, level: int, event: str, fields: Mapping[str, object]) -> None:
        if self._logger.isEnabledFor(level):
            self._logger.log(level, _Event(event, fields))


class OnceLog:
    """A logger that suppresses repeats of an event and key until `forget`, `again_after_seconds` or eviction.

    It is for events that would otherwise repeat with every message, such as an unreachable peer. After
    `again_after_seconds`, the next line reports any suppressed lines in `repeats`. Above `max_keys` tracked events, the
    least recently seen one is evicted.
    """

    def __init__(
        self,
        log: Logger,
        *,
        again_after_seconds: float = math.inf,
        max_keys: int = MAX_REMEMBERED_EVENTS,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._log = log
        self._again_after_seconds = again_after_seconds
        self._max_keys = max_keys
        self._clock = clock
        # Maps (event, key) to the time last logged and the count suppressed since. The most recently seen entry is
        # last.
        self._seen: dict[tuple[str, Hashable], tuple[float, int]] = {}

    def info(self, event: str, key: Hashable, /, **fields: object) -> None:
        """Call `Logger.info`, suppressing repeats."""
        self._once(self._log.info, event, key, fields)

    def warning(self, event: str, key: Hashable, /, **fields: object) -> None:
        """Call `Logger.warning`, suppressing repeats."""
        self._once(self._log.warning, event, key, fields)

    def error(self, event: str, key: Hashable, /, **fields: object) -> None:
        """Call `Logger.error`, suppressing repeats."""
        self._once(self._log.error, event, key, fields)

    def forget(self, event: str, key: Hashable, /) -> bool:
        """Allow the event to be logged again. Return whether it was tracked, so that the caller can log a recovery."""
        return self._seen.pop((event, key), None) is not None

    def _once(self, log: Callable[..., None], event: str, key: Hashable, fields: Mapping[str, object]) -> None:
        now = self._clock()
        reported_at, repeats = self._seen.pop((event, key), (-math.inf, 0))
        is_due = now - reported_at >= self._again_after_seconds
        self._seen[event, key] = (now, 0) if is_due else (reported_at, repeats + 1)
        if len(self._seen) > self._max_keys:
            del self._seen[next(iter(self._seen))]
        if is_due:
            log(event, **fields, **({"repeats": repeats} if repeats else {}))


class _Event:
    """An event and its fields, used as a log record's message. Other handlers format it with `str`."""

    __slots__ = ("fields", "name")

    def __init__(self, name: str, fields: Mapping[str, object]) -> None:
        self.name = name
        self.fields = fields

    def __str__(self) -> str:
        return " ".join([printable(self.name), *(f"{key}={_quoted(value)}" for key, value in self.fields.items())])


class _LineHandler(logging.StreamHandler[TextIO]):
    """Writes lines to a stream."""

    def handleError(self, record: logging.LogRecord) -> None:  # noqa: N802  the base class names it
        """Drop a line that can't be written: a closed stderr must not stop a node."""


class _TextFormatter(logging.Formatter):
    """The human-readable log format."""

    def __init__(self, node_id: int | None) -> None:
        super().__init__()
        self._node = "" if node_id is None else f"node {node_id} "

    def format(self, record: logging.LogRecord) -> str:
        level = "WARN" if record.levelno == logging.WARNING else record.levelname
        return f"{timestamp(record.created)} {level:<5} {self._node}{_component(record)}: {_event_of(record)}"


class _JsonFormatter(logging.Formatter):
    """The JSON log format. Event fields are nested, so that their names can't collide with top-level keys."""

    def __init__(self, node_id: int | None, has_etcd_fields: bool) -> None:
        super().__init__()
        self._node = {} if node_id is None else {"node": node_id}
        self._has_etcd_fields = has_etcd_fields

    def format(self, record: logging.LogRecord) -> str:
        event = _event_of(record)
        facts = {
            "time": timestamp(record.created),
            "level": record.levelname.lower(),
            **self._node,
            "component": _component(record),
            "event": event.name,
            "fields": {key: _plain(value) for key, value in event.fields.items()},
        }
        if not self._has_etcd_fields:
            return json.dumps(facts)
        facts |= {"ts": facts["time"], "msg": event.name}
        return with_etcd_words(json.dumps(facts), event.name, event.fields.get("reason"))


def _event_of(record: logging.LogRecord) -> _Event:
    """Return a record's event. For another library's record, build one from the message and the traceback."""
    if isinstance(record.msg, _Event):
        return record.msg
    try:
        message = record.getMessage()
    except Exception:  # noqa: BLE001  the arguments don't fit the message
        message = _text(record.msg)
    exception = record.exc_info[1] if record.exc_info else None
    fields = {"traceback": "".join(traceback.format_exception(exception))} if exception else {}
    return _Event(message, fields)


def timestamp(epoch_seconds: float) -> str:
    """Format a log timestamp in UTC with millisecond precision."""
    return datetime.fromtimestamp(epoch_seconds, UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")


def _component(record: logging.LogRecord) -> str:
    return record.name.removeprefix(f"{_NAMESPACE}.")


def _plain(value: object) -> object:
    """Return None, booleans and finite numbers unchanged, and any other value as text."""
    if value is None or isinstance(value, bool | int) or (isinstance(value, float) and math.isfinite(value)):
        return value
    return _text(value)


def _quoted(value: object) -> str:
    """Return a value as text, quoted if it is empty or contains spaces or special characters."""
    text = _text(value)
    if text and text.isprintable() and not any(character in ' "=\\' for character in text):
        return text
    return '"' + printable(text.replace("\\", "\\\\").replace('"', '\\"')) + '"'


def _text(value: object) -> str:
    try:
        text = f"{type(value).__name__}: {value}" if isinstance(value, BaseException) else str(value)
    except Exception:  # noqa: BLE001  the value's own code can raise any error
        return f"<{type(value).__name__} that can't be shown>"
    text = with_names(text)
    left_out = len(text) - MAX_VALUE_CHARACTERS
    return f"{text[:MAX_VALUE_CHARACTERS]}... and {left_out} more characters" if left_out > 0 else text
