"""The setting `--history`: how much history of the keys a cluster keeps."""

import re
from contextlib import suppress
from typing import Final, NamedTuple

from meteora.durations import parse_duration
from meteora.errors import ConfigurationError

UNTIL_COMPACT: Final = "until-compact"


class Retention(NamedTuple):
    """The history to keep: that of a time, a number of revisions, or with neither all until a client compacts."""

    seconds: float = 0.0
    revisions: int = 0


DEFAULT_HISTORY: Final = "10m"
"""Kubernetes, which reads lists and watches from the past, needs five minutes. Deleted secrets stay as long."""


def parse_retention(text: str) -> Retention:
    """Return the retention that a value of `--history` names. Raise `ConfigurationError`."""
    plain = text.strip()
    if plain.lower() == UNTIL_COMPACT:
        return Retention()
    if counted := re.fullmatch(r"([1-9][0-9]{0,18}) ?rev(ision)?s?", plain.lower()):
        return Retention(revisions=int(counted[1]))
    with suppress(ValueError):
        if (seconds := parse_duration(plain)) >= 1:
            return Retention(seconds=seconds)
    raise ConfigurationError(
        f"--history {text!r} is invalid: expected a duration of a second or more, as in 24h; a number of revisions, "
        f"as in 1000rev; or {UNTIL_COMPACT}"
    )
