"""The audit log: a line of JSON for each write and administrative call, when it ends. docs/inspect.md has the fields.

Rule: a line has only those fields of a message that `_SHOWN` lists. So a new field stays out until somebody adds it.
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

FLUSH_SECONDS: Final = 0.02
"""Seconds that lines are collected for one write: waking the thread costs more than many lines."""

FLUSH_CHARACTERS: Final = 1 << 20

MAX_CALLERS: Final = 10_000
"""Beginnings of lines in the cache. With more, all are made again."""

_IN_HEX: Final = frozenset({"ID", "lease", "memberID", "targetID"})
"""Ids that etcdctl shows in hexadecimal. As numbers, they would lose digits in most readers of JSON."""

_SHOWN: Final = _IN_HEX | {
    *("name", "user", "role", "perm", "permission", "permType", "type", "key", "range_end", "prefix", "leader"),
    *("TTL", "revision", "to_revision", "action", "alarm", "version", "state"),
    *("member", "peerURLs", "isLearner", "node_id", "change_type", "force", "address", "kv_address", "raft_address"),
}


class AuditLog:
    """Makes the lines of one node."""

    def __init__(self, path: Path, node_id: int, is_user: Callable[[str], bool]) -> None:
        """Raises `ConfigurationError` if the file can't be opened."""
        self.node_id = node_id
        """A node that joins a cluster may learn it later."""
        self._is_user = is_user
        self._loop = asyncio.get_running_loop()
        self._file = AuditFile(path, self._loss_line)
        self._lines: list[str] = []
        self._characters = 0
        self._timer: asyncio.TimerHandle | None = None
        self._callers: dict[object, str] = {}
        self._beginning = ""
        self._beginning_at = -1.0

    @property
    def lost_lines(self) -> int:
        """Lines that could not be written since the start."""
        return self._file.lost_lines

    def take(self, record: Record) -> None:
        """Add the line of a record."""
        if record.ended_at != self._beginning_at:
            self._beginning_at, self._beginning = record.ended_at, self._now()
        line = f"{self._beginning}{self._caller(record)}{self._messages(record)}{_keys(record)}{_outcome(record)}"
        self._lines.append(line)
        self._characters += len(line)
        if self._characters >= FLUSH_CHARACTERS:
            self._flush()
        elif self._timer is None:
            self._timer = self._loop.call_later(FLUSH_SECONDS, self._flush)

    async def close(self) -> None:
        """Write the last lines, unless the file takes none for some seconds."""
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
        if record.rpc.method == "Authenticate" and not self._is_user(request.get("name", "")):
            # It may be a password that was typed in the wrong place.
            request = {}
        if response.get("state") == "OK":
            del response["state"]
        both = ("request", request), ("response", response)
        return "".join([f',"{name}":{json.dumps(fields, separators=(",", ":"))}' for name, fields in both if fields])


def _keys(record: Record) -> str:
    """Return the keys that a record writes, and what became of them."""
    subject, named = record.subject, record.named()
    if len(named) == 1 and record.effect is None and not named[0].end and _is_plain(named[0].key):
        # Most writes, at a third of the cost.
        return f',"keys":[{{"op":"{named[0].verb}","key":"{named[0].key.decode()}"}}]'
    keys = ",".join([_key(each) for each in named if each.verb != "get"])
    deleted = record.deleted(named)
    text = f',"keys":[{keys}]' if subject is not None else ""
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
        # Not its message, which may quote the request.
        name = error.reason.name.title().replace("_", "") if isinstance(error, EtcdError) else type(error).__name__
        text += f',"error":"{name}"'
    return text + "}\n"


def _text(text: str) -> str:
    """Return a string of JSON without unprintable characters."""
    return encode_basestring(text) if text.isprintable() else encode_basestring_ascii(text)


def _is_plain(data: bytes) -> bool:
    """Return whether bytes are a string of JSON as they are."""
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
    """Return the fields of a message, or of several, that are no secret."""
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
        # The first value of an enum means something too.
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
