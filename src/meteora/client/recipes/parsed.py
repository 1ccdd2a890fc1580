"""The type variable for the result of `parse`."""

from typing import TYPE_CHECKING, Any, TypeVar

if TYPE_CHECKING:
    import typing_extensions

    # The default allows `Mirror` without a type argument. Python 3.11's `TypeVar` does not support defaults.
    Parsed_co = typing_extensions.TypeVar("Parsed_co", covariant=True, default=Any)
else:
    Parsed_co = TypeVar("Parsed_co", covariant=True)
