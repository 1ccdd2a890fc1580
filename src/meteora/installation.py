"""Checks for the two distributions: meteora-kv, and meteora-kv-client, which omits the server."""

import os
import warnings
from contextlib import suppress
from importlib.util import find_spec
from typing import Final

LACKS_SERVER: Final = (
    "meteora.Node needs the server, which meteora-kv-client lacks: run `pip uninstall meteora-kv-client`, and then "
    "install meteora-kv"
)

_BOTH: Final = (
    "meteora-kv and meteora-kv-client are both installed, and overwrite each other's files: run "
    "`pip uninstall meteora-kv meteora-kv-client`, and then install one of them. meteora-kv includes the client"
)


def has_server() -> bool:
    """Return whether the server modules are installed."""
    return find_spec("meteora.embedded") is not None


def warn_if_both_installed() -> None:
    """Warn if both distributions are installed in this package's parent directory.

    The check avoids `importlib.metadata` and `pathlib`, which slow startup.
    """
    with suppress(OSError):
        names = os.listdir(os.path.dirname(os.path.dirname(__file__)))  # noqa: PTH120, PTH208
        packages = {name.partition("-")[0] for name in names if name.endswith(".dist-info")}
        if packages >= {"meteora_kv", "meteora_kv_client"}:
            warnings.warn(_BOTH, RuntimeWarning, stacklevel=3)
