"""The `--history` setting, which controls how much key history a cluster retains."""

import re
from contextlib import suppress
from typing import Final, NamedTuple

from meteora.durations import parse_duration
from meteora.errors import ConfigurationError

UNTIL_COMPACT: Final = "until-compact"


class Retention(NamedTuple):
    """History retention as a duration or a revision count. Both are 0 for `until-compact`."""

    seconds: float = 0.0
    revisions: int = 0


DEFAULT_HISTORY: Final = "10m"
"""Default retention. Kubernetes needs five minutes for lists and watches at past revisions. A longer retention also
keeps deleted secrets longer.
"""


def parse_retention(text: str) -> Retention:
    """Parse a `--history` value. Raise `ConfigurationError` if it is invalid."""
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
