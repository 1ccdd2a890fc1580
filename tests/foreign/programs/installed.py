"""The programs that `make test-programs` installs. As a command, this prints the version that each reports."""

import os
import re
import subprocess
from importlib.metadata import distributions

from tools.find_etcd import ROOT

FOLDER = ROOT / "build" / "programs"

ENVIRONMENT = {"PATH": os.environ["PATH"], "PYTHONPATH": str(FOLDER / "python")}
"""The programs inherit no proxy and no settings, which could lead them to other hosts."""


def installed(name: str) -> str:
    """Return the path of a program."""
    for path in FOLDER.glob(f"*/bin/{name}"):
        return str(path)
    raise FileNotFoundError(f"{name} is missing: remove {FOLDER}, and run `make test-programs`")


def print_versions() -> None:
    for name in ("kube-apiserver", "patroni", "postgres", "gunicorn", "uwsgi", "uvicorn", "celery"):
        output = subprocess.check_output([installed(name), "--version"], env=ENVIRONMENT, text=True)
        print("version:", name, re.search(r"\d+(\.\d+)+", output)[0])
    for name in ("fastapi", "eventlet"):
        (package,) = distributions(name=name, path=[ENVIRONMENT["PYTHONPATH"]])
        print("version:", name, package.version)


if __name__ == "__main__":
    print_versions()
