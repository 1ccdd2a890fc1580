"""Conversion of keyword arguments to `meteora start` settings. The node itself does most validation."""

import os
from collections.abc import Container, Iterable, Mapping
from contextlib import suppress
from difflib import get_close_matches
from pathlib import Path
from typing import Any, Final

from meteora.config import SETTINGS
from meteora.embedded.process import LOOPBACK
from meteora.errors import ConfigurationError
from meteora.settings import File, Flag, Kind, Size, parse_size

PORTS: Final = ("kv-port", "raft-port")
"""Settings whose value may be 0, for any free port."""

KINDS: Final[Mapping[str, Kind]] = {"config": File(), **{each.key: each.kind for each in SETTINGS}}

_ADDRESSES: Final = {"address", "advertise-address", "advertise-client-urls", "advertise-peer-url", "config"}
"""Settings that may define the node's address, and so disable the loopback default."""


def settings_of(arguments: Mapping[str, Any], *, is_temporary: bool) -> dict[str, str]:
    """Return the settings as strings, keyed by long option name. Raises `ConfigurationError`."""
    reject_ignored(arguments, ["data_directory"], "only the first argument of Node sets the data directory")
    texts: dict[str, str] = {}
    for name, value in _given(arguments).items():
        if _key(name) in texts:
            raise ConfigurationError(f"{name} is given twice, with hyphens and with underscores: remove one")
        texts[_key(name)] = _text(name, value)
    defaults = dict.fromkeys(PORTS, "0") if is_temporary else {}
    if not _ADDRESSES & texts.keys():
        defaults["address"] = LOOPBACK
    return defaults | texts


def reject_ignored(arguments: Mapping[str, Any], names: Container[str], reason: str) -> None:
    """Raise `ConfigurationError` if one of these settings is given a value, with underscores or hyphens."""
    for name in _given(arguments):
        if name.replace("-", "_") in names:
            raise ConfigurationError(f"{name} would be ignored: {reason}")


def differences(ours: Mapping[str, str], theirs: Mapping[str, str]) -> list[str]:
    """Describe each setting whose values differ. An omitted setting has its default."""
    defaults = {each.key: _as_text(each.default) for each in SETTINGS if each.default not in (None, ())}
    found = []
    for key in sorted(ours.keys() | theirs.keys()):
        here, there = (side.get(key, defaults.get(key, "not set")) for side in (ours, theirs))
        if here != there:
            name = key.replace("-", "_")
            found.append(f"{name} is {there} for the running node but {here} here")
    return found


def _given(arguments: Mapping[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in arguments.items() if value not in (None, (), [])}


def _key(name: str) -> str:
    key = name.replace("_", "-")
    if key not in KINDS:
        similar = get_close_matches(name, [each.replace("-", "_") for each in KINDS], n=1, cutoff=0.4)
        raise ConfigurationError(f"a node has no setting {name}" + (f": did you mean {similar[0]}?" if similar else ""))
    return key


def _text(name: str, value: Any) -> str:
    kind = KINDS[_key(name)]
    if isinstance(kind, Flag) != isinstance(value, bool):
        expected = "True or False" if isinstance(kind, Flag) else "a value, not True or False"
        raise ConfigurationError(f"{name} is {value!r}: expected {expected}")
    if isinstance(kind, Size):
        with suppress(ValueError):  # The node reports the error.
            value = parse_size(value)
    # A process with another working directory may restart the node.
    is_path = isinstance(kind, File) and isinstance(value, str | os.PathLike) and value != ""
    return str(Path(value).absolute()) if is_path else _as_text(value)


def _as_text(value: Any) -> str:
    return ",".join(map(str, value)) if isinstance(value, Iterable) and not isinstance(value, str) else str(value)
