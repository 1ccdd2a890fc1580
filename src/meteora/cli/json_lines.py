"""A lossless JSON Lines encoding of keys and values.

    {"key": "greeting", "value": "hello"}
    {"key": "picture", "value_base64": "iVBORw0KGgo="}

A key or value is written as text if it is valid UTF-8, and otherwise as base64 in a field that ends in `_base64`.
"""

import base64
import json
from typing import Any, Final

from meteora.limits import HIGHEST_MAX_REQUEST_BYTES, MAX_KEY_BYTES

MAX_LINE_BYTES: Final = 6 * (HIGHEST_MAX_REQUEST_BYTES + MAX_KEY_BYTES) + 1024
"""Maximum line length in bytes: enough for the largest key and value with every byte JSON-escaped."""

_BASE64: Final = "_base64"


def encode_pair(key: bytes, value: bytes) -> bytes:
    """Encode a key and its value as one line, including the newline."""
    fields = dict((field_of("key", key), field_of("value", value)))
    return json_line(fields).encode() + b"\n"


def json_line(fields: dict[str, Any]) -> str:
    """Serialize an object with unprintable characters escaped. JSON itself only escapes those below U+0020."""
    line = json.dumps(fields, ensure_ascii=False)
    return line if line.isprintable() else json.dumps(fields)


def decode_pair(line: bytes) -> tuple[bytes, bytes]:
    """Return the key and the value in a line. Raise `ValueError` with the reason if it is malformed."""
    try:
        fields = json.loads(line)
    except RecursionError:
        raise ValueError("it is nested too deep") from None
    except UnicodeDecodeError:
        raise ValueError("it is not UTF-8: save the text as UTF-8") from None
    except ValueError as error:
        raise ValueError(f"it is not JSON: {error}") from None
    if not isinstance(fields, dict):
        raise ValueError("it is not a JSON object")
    pair = _bytes_of(fields, "key"), _bytes_of(fields, "value")
    if fields:
        raise ValueError(f"{min(fields)!r} is unknown: expected key and value, each with an optional {_BASE64} suffix")
    return pair


def field_of(name: str, data: bytes | str) -> tuple[str, str]:
    """Return the JSON field name and value for `data`: bytes, or a surrogate-escaped key from the client."""
    if isinstance(data, str):
        data = data.encode(errors="surrogateescape")
    try:
        return name, data.decode()
    except UnicodeDecodeError:
        return name + _BASE64, base64.b64encode(data).decode()


def _bytes_of(fields: dict[str, Any], name: str) -> bytes:
    """Remove the field of this name from `fields`, and return its bytes."""
    given = {each: fields.pop(each) for each in (name, name + _BASE64) if each in fields}
    if len(given) != 1:
        raise ValueError(f"it has {'both' if given else 'neither'} {name} {'and' if given else 'nor'} {name}{_BASE64}")
    ((given_name, text),) = given.items()
    if not isinstance(text, str):
        raise ValueError(f"{given_name} is not a string")
    try:
        return text.encode() if given_name == name else base64.b64decode(text, validate=True)
    except ValueError as error:  # Raised by either conversion.
        raise ValueError(f"{given_name}: {error}") from None
