"""The audit log, which records writes and administrative calls as JSON lines.

See docs/reference/audit-log.md for the fields.

Rules:

- A line's `request` and `response` show only the fields in the allowlist `_SHOWN`, so new field names are omitted by
  default.
- Anyone can send calls that are refused, so these must not displace applied ones. Their lines are truncated and
  rate-limited, and use only spare queue and disk space. Omitted lines are counted.
"""

import asyncio
import json
import time
from base64 import b64encode
from collections.abc import Callable
from json.encoder import encode_basestring, encode_basestring_ascii
from pathlib import Path
from typing import Any, Final

from google.protobuf.message import Message

from meteora.observability.audit_file import AuditFile
from meteora.observability.logs import timestamp
from meteora.server.activity.record import Named, Record
from meteora.server.requests.etcd_errors import EtcdError
from meteora.state.users import Users

FLUSH_SECONDS: Final = 0.02
"""Seconds after which buffered lines go to the writer thread. Waking it costs more than formatting many lines."""

FLUSH_CHARACTERS: Final = 1 << 20

MAX_CALLERS: Final = 10_000
"""Maximum entries in the cache of formatted caller fields. A full cache is cleared."""

REFUSED_SECONDS: Final = 10.0
REFUSED_CHARACTERS: Final = 1 << 20
"""Rate limit for refused calls, in characters per `REFUSED_SECONDS`: about 5,000 lines."""

REFUSED_KEYS: Final = 8
REFUSED_KEY_BYTES: Final = 256
REFUSED_MESSAGE_CHARACTERS: Final = 2_048
"""Truncation limits for the line of a refused call."""

_IN_HEX: Final = frozenset({"ID", "lease", "memberID", "targetID"})
"""Ids that etcdctl shows in hexadecimal. As numbers, they would lose precision in most JSON parsers."""

_SHOWN: Final = _IN_HEX | {
    *("name", "user", "role", "perm", "permission", "permType", "type", "key", "range_end", "prefix", "leader"),
    *("TTL", "revision", "to_revision", "action", "alarm", "version", "state"),
    *("member", "peerURLs", "isLearner", "node_id", "change_type", "force", "address", "kv_address", "raft_address"),
}


class AuditLog:
    """The audit log of one node."""

    def __init__(self, path: Path, node_id: int, users: Callable[[], Users]) -> None:
        """Open the file, or raise `ConfigurationError`."""
        self.node_id = node_id
        """The node id, which is updated if the cluster assigns one when the node joins."""
        self._users = users
        self._loop = asyncio.get_running_loop()
        self._file = AuditFile(path, self._loss_line)
        self._lines: list[str] = []
        self._characters = 0
        self._timer: asyncio.TimerHandle | None = None
        self._callers: dict[object, str] = {}
        self._beginning = ""
        self._beginning_at = -1.0
        self._period: asyncio.TimerHandle | None = None
        """Timer that ends the current rate limit window for refused calls."""
        self._refused_characters = 0
        self._omitted = 0

    @property
    def lost_lines(self) -> int:
        """The number of lines that could not be written since startup."""
        return self._file.lost_lines

    def take(self, record: Record) -> None:
        """Log a request record. The line of a refused call may be truncated or omitted."""
        if record.ended_at != self._beginning_at:
            self._beginning_at, self._beginning = record.ended_at, self._now()
        if record.error is not None and self._is_refused(record):
            self._take_refused(record)
        else:
            keys = _keys(record, record.named())
            self._add(f"{self._beginning}{self._caller(record)}{self._messages(record)}{keys}{_outcome(record)}")

    def _is_refused(self, record: Record) -> bool:
        outcome = record.outcome()
        if outcome == "unknown":
            # An unauthenticated caller can disconnect before it is refused.
            return self._users().is_enabled and not (record.user or record.is_forwarded)
        return outcome != "ok"

    def _take_refused(self, record: Record) -> None:
        if self._period is None:
            self._period = self._loop.call_later(REFUSED_SECONDS, self._end_period)
        if self._refused_characters >= REFUSED_CHARACTERS or not self._file.has_spare_capacity:
            self._omitted += 1
            return
        named, messages = [each for each in record.named() if each.verb != "get"], self._messages(record)
        is_cut = len(named) > REFUSED_KEYS
        if len(messages) > REFUSED_MESSAGE_CHARACTERS:
            messages, is_cut = "", True
        shown = []
        for each in named[:REFUSED_KEYS]:
            is_cut = is_cut or max(len(each.key), len(each.end)) > REFUSED_KEY_BYTES
            shown.append(Named(each.verb, each.key[:REFUSED_KEY_BYTES], each.end[:REFUSED_KEY_BYTES]))
        cut = ',"cut":true' if is_cut else ""
        line = f"{self._beginning}{self._caller(record)}{messages}{_keys(record, shown)}{cut}{_outcome(record)}"
        self._refused_characters += len(line)
        self._add(line)

    def _end_period(self) -> None:
        if self._period is not None:
            self._period.cancel()
        if self._omitted:
            self._add(f'{self._now()},"omitted":{self._omitted}}}\n')
        self._period, self._refused_characters, self._omitted = None, 0, 0

    def _add(self, line: str) -> None:
        self._lines.append(line)
        self._characters += len(line)
        if self._characters >= FLUSH_CHARACTERS:
            self._flush()
        elif self._timer is None:
            self._timer = self._loop.call_later(FLUSH_SECONDS, self._flush)

    async def close(self) -> None:
        """Flush the remaining lines, unless the file makes no progress for a few seconds."""
        self._end_period()
        self._flush()
        await asyncio.to_thread(self._file.finish)

    def _flush(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        if self._lines:
            self._file.write("".join(self._lines).encode())
        self._lines, self._characters, self._timer = [], 0, None

    def _now(self) -> str:
        return f'{{"time":"{timestamp(time.time())}","node":{self.node_id}'

    def _loss_line(self, lines: int) -> bytes:
        return f'{self._now()},"lost":{lines}}}\n'.encode()

    def _caller(self, record: Record) -> str:
        remote = record.remote
        key: object = record.rpc, record.user, record.is_forwarded, remote.peer, remote.certificate
        text = self._callers.get(key)
        if text is None:
            if len(self._callers) >= MAX_CALLERS:
                self._callers.clear()
            fields = {"user": "", **record.caller_fields(), "call": record.rpc.name}
            text = "".join([f',"{name}":{_text(value)}' for name, value in fields.items()])
            text = self._callers[key] = text + (',"forwarded":true' if record.is_forwarded else "")
        return text

    def _messages(self, record: Record) -> str:
        if record.message is None:
            return ""
        request, response = _shown(record.message), _shown(record.response)
        if record.rpc.method == "Authenticate" and request.get("name", "") not in self._users().users:
            # An unknown user name may be a password that was typed in the wrong place.
            request = {}
        if response.get("state") == "OK":
            del response["state"]
        both = ("request", request), ("response", response)
        return "".join([f',"{name}":{json.dumps(fields, separators=(",", ":"))}' for name, fields in both if fields])


def _keys(record: Record, named: list[Named]) -> str:
    """Format the keys that a request writes, and the number of deleted keys."""
    if len(named) == 1 and record.effect is None and not named[0].end and _is_plain(named[0].key):
        # Fast path for most writes, at a third of the cost.
        return f',"keys":[{{"op":"{named[0].verb}","key":"{named[0].key.decode()}"}}]'
    keys = ",".join([_key(each) for each in named if each.verb != "get"])
    deleted = record.deleted(named)
    text = f',"keys":[{keys}]' if record.subject is not None else ""
    return f'{text},"deleted":{deleted}' if deleted else text


def _key(named: Named) -> str:
    end = f",{_bytes('end', named.end)}" if named.end else ""
    return f'{{"op":"{named.verb}",{_bytes("key", named.key)}{end}}}'


def _outcome(record: Record) -> str:
    error = record.error
    if error is None and record.revision:
        return f',"revision":{record.revision},"outcome":"ok"}}\n'
    text = f',"revision":{record.revision}' if record.revision else ""
    text += f',"outcome":"{record.outcome()}"'
    if error is not None:
        # Omit the error message, which may quote the request.
        name = error.reason.name.title().replace("_", "") if isinstance(error, EtcdError) else type(error).__name__
        text += f',"error":"{name}"'
    return text + "}\n"


def _text(text: str) -> str:
    """Return a JSON string with unprintable characters escaped."""
    return encode_basestring(text) if text.isprintable() else encode_basestring_ascii(text)


def _is_plain(data: bytes) -> bool:
    """Return whether the bytes are printable ASCII that needs no escaping in JSON."""
    for at in range(len(data)):
        byte = data[at]
        if byte < 0x20 or byte > 0x7E or byte == 0x22 or byte == 0x5C:  # noqa: PLR1714  a set is slower
            return False
    return True


def _bytes(name: str, data: bytes) -> str:
    if _is_plain(data):
        return f'"{name}":"{data.decode()}"'
    try:
        return f'"{name}":{_text(data.decode())}'
    except UnicodeDecodeError:
        return f'"{name}_base64":"{b64encode(data).decode()}"'


def _shown(message: object) -> dict[str, Any]:
    """Return the allowlisted fields of a message or a tuple of messages. Omit zero values except enums."""
    fields: dict[str, Any] = {}
    for each in message if isinstance(message, tuple) else ():
        fields.update(_shown(each))
    if not isinstance(message, Message):
        return fields
    for field in message.DESCRIPTOR.fields:
        name = field.name
        if name not in _SHOWN:
            continue
        value = getattr(message, name)
        if isinstance(value, bytes):
            fields.update(json.loads(f"{{{_bytes(name, value)}}}") if value else ())
        # An enum's zero value is meaningful too.
        elif (shown := _value(field, value)) or field.enum_type is not None:
            fields[name] = shown
    return fields


def _value(field: Any, value: Any) -> Any:
    if field.message_type is not None:
        return _shown(value)
    if field.enum_type is not None:
        known = field.enum_type.values_by_number.get(value)
        return value if known is None else known.name
    if field.name in _IN_HEX:
        return f"{value:x}" if value else ""
    return value if isinstance(value, (str, int)) else list(value)
