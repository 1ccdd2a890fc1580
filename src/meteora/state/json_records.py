"""Type checks for the fields of JSON records, so that a wrong type fails during decoding and not later.

The functions raise `ValueError` for invalid input.
"""

import json
from typing import Any, Final

MAX_NUMBER: Final = (1 << 64) - 1


def parsed(record: bytes) -> Any:
    """Parse a JSON record."""
    try:
        return json.loads(record)
    except RecursionError as error:
        raise ValueError("the JSON is nested too deeply") from error


def text(field: Any) -> str:
    """Return the field, which must be a string that can be encoded as UTF-8."""
    if type(field) is not str:
        raise ValueError(f"expected a string, got {field!r}")
    field.encode()
    return field


def number(field: Any) -> int:
    """Return the field, which must be an unsigned 64-bit integer."""
    if type(field) is not int or not 0 <= field <= MAX_NUMBER:
        raise ValueError(f"expected an unsigned 64-bit integer, got {field!r}")
    return field


def flag(field: Any) -> bool:
    """Return the field, which must be a boolean."""
    if type(field) is not bool:
        raise ValueError(f"expected true or false, got {field!r}")
    return field
