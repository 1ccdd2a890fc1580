"""Exit statuses of the commands."""

from typing import Final

from meteora.errors import ConfigurationError, MeteoraError, NotApplied, OutcomeUnknown, Overloaded

SUCCESS: Final = 0
FAILED: Final = 1
"""Any failure without a status of its own, such as a missing key, a rejected request or a node that can't start."""
USAGE: Final = 2
UNAVAILABLE: Final = 3
"""No node served the request in time, or the outcome of a write is unknown."""
INTERRUPTED: Final = 130
"""The status that shells report after Ctrl-C."""
BROKEN_PIPE: Final = 141
"""The status that shells report for a process that wrote to a pipe without a reader."""


def exit_status_of(error: MeteoraError) -> int:
    """Return the exit status for a command that failed with `error`."""
    if isinstance(error, ConfigurationError):
        return USAGE
    if isinstance(error, NotApplied | OutcomeUnknown | Overloaded):
        return UNAVAILABLE
    return FAILED
