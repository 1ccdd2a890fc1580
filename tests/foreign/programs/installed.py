"""The programs that `make test-programs` installs. As a command, this prints the version that each reports."""

import os
import re
import subprocess

from tools.find_etcd import ROOT, find_etcd

FOLDER = ROOT / "build" / "programs"

ENVIRONMENT = {"PATH": os.environ["PATH"], "PYTHONPATH": str(FOLDER / "python")}
"""The programs inherit no proxy and no settings, which could lead them to other hosts."""


def installed(name: str) -> str:
    """Return the path of a program."""
    for path in FOLDER.glob(f"*/bin/{name}"):
        return str(path)
    raise FileNotFoundError(f"{name} is missing: remove {FOLDER}, and run `make test-programs`")


def print_versions() -> None:
    programs = {name: installed(name) for name in ("kube-apiserver", "patroni", "postgres", "gunicorn")}
    for name, path in (programs | {"etcd": find_etcd()}).items():
        output = subprocess.check_output([path, "--version"], env=ENVIRONMENT, text=True)
        print("version:", name, re.search(r"\d+(\.\d+)+", output)[0])


if __name__ == "__main__":
    print_versions()
