"""The package meteora-kv-client, as `make test-small` has installed it: with nothing but its dependencies."""

import os
import subprocess
import sys
import tomllib
from pathlib import Path
from zipfile import ZipFile

import pytest

import meteora
from tests.certificates import Authority
from tests.house.source import ROOT

SMALL = ROOT / "build" / "small"


def run(*command: object, **options: object) -> str:
    done = subprocess.run(list(map(str, command)), capture_output=True, text=True, check=False, **options)
    return done.stdout + done.stderr


def python(program: str, *arguments: object, environment: Path = SMALL) -> str:
    return run(environment / "bin" / "python", "-c", program, *arguments)


def uv(*arguments: object) -> None:
    assert run(sys.executable, "-m", "uv", "--quiet", *arguments, env=os.environ | {"METEORA_COMPILE": "0"}) == ""


def test_it_takes_under_ten_mebibytes_with_its_dependencies(capsys):
    kibibytes = int(run("du", "-sk", *SMALL.glob("lib/*/site-packages")).split()[0])
    with capsys.disabled():
        sys.stdout.write(f"{kibibytes / 1024:.1f} MiB ")
    assert kibibytes < 10 * 1024


def test_its_dependencies_are_among_those_of_the_server():
    whole, small = (tomllib.loads((ROOT / each / "pyproject.toml").read_text()) for each in (".", "meteora-kv-client"))
    assert set(small["project"]["dependencies"]) < set(whole["project"]["dependencies"])


def test_it_registers_no_command_and_no_plugin():
    assert python("import importlib.metadata as m; print(*m.distribution('meteora-kv-client').entry_points)") == "\n"


def test_all_of_its_modules_and_names_load():
    program = """
import meteora, pkgutil
from meteora import *
for module in pkgutil.walk_packages(meteora.__path__, "meteora."):
    __import__(module.name)
"""
    assert python(program) == ""


def test_node_names_the_package_that_has_it():
    assert "install meteora-kv" in python("from meteora import Node")


@pytest.mark.parametrize("platform", ["darwin", "win32"])
def test_its_types_hold_on_other_systems(tmp_path, platform):
    with ZipFile(*SMALL.glob("*.whl")) as wheel:
        wheel.extractall(tmp_path)
    options = "--config-file", ROOT / "pyproject.toml", "--platform", platform
    assert "Success" in run(sys.executable, "-m", "mypy", *options, "meteora", cwd=tmp_path)


def test_tls_and_its_errors_need_no_other_library(tmp_path):
    program = """
import sys
from meteora.client import Client, TlsConfig
files = dict(zip(("ca_file", "cert_file", "key_file"), sys.argv[2:]))
with Client(sys.argv[1], tls=TlsConfig(**files), timeout_seconds=30) as client:
    print(client.get("absent"))
"""
    authority = Authority(tmp_path)
    own, other = authority.issue("node", "127.0.0.1"), authority.issue("other")
    with meteora.Node(cert_file=own.cert, key_file=own.key, trusted_ca_file=authority.ca) as node:
        assert python(program, node.endpoint, authority.ca, *other) == "None\n"
    for files in ((own.key,), (authority.ca, own.cert, other.key)):
        assert "ConfigurationError" in python(program, node.endpoint, *files).splitlines()[-1]


def test_it_installs_from_git_and_warns_beside_the_server(tmp_path):
    uv("venv", "--python", sys.executable, tmp_path)
    uv("pip", "install", "--python", tmp_path, f"git+{ROOT.as_uri()}#subdirectory=meteora-kv-client")
    assert python("from meteora import Client", environment=tmp_path) == ""
    uv("pip", "install", "--python", tmp_path, "--no-deps", ROOT)
    assert "pip uninstall meteora-kv meteora-kv-client" in python("import meteora", environment=tmp_path)
