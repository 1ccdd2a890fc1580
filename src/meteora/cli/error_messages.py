"""Helpers that add the relevant option or environment variable to error messages.

Click blames the option even if the value came from a variable, and the client library is unaware of options.
"""

import sys
from typing import Final

import click
from click.core import ParameterSource

RECOVERY_ADVICE: Final = "If quorum is permanently lost, see `meteora recover --help`"


def words_of(error: click.UsageError) -> str:
    """Return click's message, with the name of the variable if the value came from the environment."""
    option = error.param if isinstance(error, click.BadParameter) else None
    if option is not None and error.ctx is not None:
        source = error.ctx.get_parameter_source(option.name or "")
        if source is ParameterSource.ENVIRONMENT:
            return f"Invalid value for {option.envvar}: {error.message}"
    return error.format_message()


def with_options(message: str) -> str:
    """Add the relevant option after each known phrase in a client error, and advice for possible quorum loss."""
    if "meteora.client" not in sys.modules:
        return message
    from meteora.client.core.retry import MAJORITY_RUNS  # noqa: PLC0415  only needed if the client is loaded
    from meteora.client.net import reasons  # noqa: PLC0415  slow import

    options = {
        reasons.CA_TO_TRUST: "--cacert",
        reasons.TRUSTED_CA: "--cacert",
        reasons.EXPECTED_NAME: "--server-name",
        reasons.OWN_CERTIFICATE: "--cert, --key",
        reasons.WANTED_CERTIFICATE: "--cert, --key",
        reasons.TOO_LONG: "--max-request-bytes",
    }
    for phrase, option in options.items():
        message = message.replace(phrase, f"{phrase} ({option})")
    return f"{message}. {RECOVERY_ADVICE}" if MAJORITY_RUNS in message else message
