"""Finds the etcd that tests and the benchmark use.

The variable ETCD is a release that `make etcd` builds, such as 3.6, or the path of a server. Without it, they use
the default release if that is built, and else the etcd in PATH.
"""

import os
import shutil
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).resolve().parents[1]
BUILT: Final = ROOT / "build" / "etcd"

DEFAULT_RELEASE: Final = "3.7"
"""As in the Makefile."""


def find_etcd(name: str = "etcd") -> Path:
    """Return the server, or the `etcdctl` or `etcdutl` beside it. Raise `FileNotFoundError` with advice."""
    chosen = os.environ.get("ETCD", "")
    # Some tests change the working directory.
    server = ROOT / chosen if "/" in chosen else BUILT / (chosen or DEFAULT_RELEASE) / "etcd"
    if not (chosen or server.exists()):
        server = Path(shutil.which("etcd") or server)
    program = server if name == "etcd" else server.with_name(name)
    if not program.is_file():
        raise FileNotFoundError(f"{program} is missing: `make etcd` builds etcd with Go, and ETCD names another one")
    return program
