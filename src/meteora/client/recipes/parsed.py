"""The type of the result of `parse`."""

from typing import TYPE_CHECKING, Any, TypeVar

if TYPE_CHECKING:
    import typing_extensions

    # With the default, a program can write `Mirror` without an argument. Python 3.11 has no such defaults.
    Parsed_co = typing_extensions.TypeVar("Parsed_co", covariant=True, default=Any)
else:
    Parsed_co = TypeVar("Parsed_co", covariant=True)
