"""An etcd-compatible YAML loader.

Go's YAML library is a port of libyaml. Both allow tabs between tokens, so they also accept JSON.
"""

import re
from pathlib import Path
from typing import Final

import yaml

from meteora.cli.config_file import MAX_FILE_BYTES
from meteora.errors import ConfigurationError
from meteora.text_files import read_text

MAX_DEPTH: Final = 100
"""Maximum nesting depth. The libyaml binding overflows its stack at a few thousand levels."""

_SCALARS: Final = {
    "null": r"~|null|Null|NULL|",
    "merge": r"<<",
    "bool": r"[yYnN]|yes|Yes|YES|no|No|NO|true|True|TRUE|false|False|FALSE|on|On|ON|off|Off|OFF",
    "int": r"[-+]?(0x[0-9a-fA-F_]+|0[0-7_]*|[1-9][0-9_]*)",
    "float": r"[-+]?(\.[0-9]+|[0-9]+(\.[0-9]*)?)([eE][-+]?[0-9]+)?",
}
"""Type patterns for unquoted scalars. Unlike PyYAML, Go recognizes `y`, `n` and `8e9`, and treats dates and `12:30` as
strings.
"""


# PyYAML lacks libyaml only if it was built from source without it.
class _Loader(getattr(yaml, "CSafeLoader", yaml.SafeLoader)):  # type: ignore[misc]
    """A safe loader that resolves scalar types with `_SCALARS`."""

    bool_values = yaml.SafeLoader.bool_values | {"y": True, "n": False}
    yaml_implicit_resolvers = {  # noqa: RUF012  PyYAML declares it
        None: [(f"tag:yaml.org,2002:{tag}", re.compile(rf"({form})\Z")) for tag, form in _SCALARS.items()]
    }


def documents_in(path: Path) -> list[object]:
    """Return a file's YAML documents, or `[None]` if it is empty. Raise `ConfigurationError` if it is invalid."""
    text = read_text(path, MAX_FILE_BYTES)
    try:
        _ensure_shallow(text)
        return list(yaml.load_all(text, _Loader)) or [None]
    except yaml.MarkedYAMLError as error:
        line = "" if error.problem_mark is None else f":{error.problem_mark.line + 1}"
        raise ConfigurationError(f"{path}{line}: invalid YAML: {error.problem}") from None
    except (yaml.YAMLError, ValueError, LookupError, AttributeError, RecursionError) as error:
        # Values that don't match their tags and long merge chains raise errors other than `YAMLError`.
        raise ConfigurationError(f"{path}: invalid YAML: {error}") from None


def _ensure_shallow(text: str) -> None:
    depth = 0
    for event in yaml.parse(text, _Loader):
        depth += isinstance(event, yaml.CollectionStartEvent) - isinstance(event, yaml.CollectionEndEvent)
        if depth > MAX_DEPTH:
            raise ValueError(f"it is nested more than {MAX_DEPTH} levels deep")
