"""Keys and values as lines of JSON: one readable object a line, without loss of any byte.

    {"key": "greeting", "value": "hello"}
    {"key": "picture", "value_base64": "iVBORw0KGgo="}

A key or value is text if its bytes are UTF-8, and otherwise base64 under a name that ends in `_base64`.
"""

import base64
import json
from typing import Any, Final

from meteora.limits import HIGHEST_MAX_REQUEST_BYTES, MAX_KEY_BYTES

MAX_LINE_BYTES: Final = 6 * (HIGHEST_MAX_REQUEST_BYTES + MAX_KEY_BYTES) + 1024
"""Length of a line with the longest key and value, if each byte is a JSON escape. No valid line is longer."""

_BASE64: Final = "_base64"


def encode_pair(key: bytes, value: bytes) -> bytes:
    """Return the line for a key and its value, with its end."""
    fields = dict((field_of("key", key), field_of("value", value)))
    return json_line(fields).encode() + b"\n"


def json_line(fields: dict[str, Any]) -> str:
    """Return an object of JSON without unprintable characters. JSON itself escapes only those below the space."""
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
    """Return the name and the value of a field for bytes, or for a key as the clients return it."""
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
