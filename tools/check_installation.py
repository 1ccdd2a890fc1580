"""Checks that the Meteora which this Python has installed is compiled, and that its node keeps a key across a restart.

It needs nothing but Meteora's own dependencies, so it also notices one that only the tests' packages bring.
"""

import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from urllib.request import ProxyHandler, build_opener

import meteora

version = subprocess.run([Path(sys.executable).with_name("meteora"), "--version"], capture_output=True, check=True)
assert b"(compiled)" in version.stdout, version.stdout

with TemporaryDirectory() as folder:
    with meteora.Node(folder, linger_seconds=0) as node, node.client() as client:
        client.put("greeting", "hello")
    with meteora.Node(folder, linger_seconds=0) as node, node.client() as client:
        assert client.get("greeting") == b"hello"
        assert b"<html" in build_opener(ProxyHandler({})).open(f"http://{node.endpoint}/").read()

print(f"{version.stdout.decode().strip()} serves on Python {sys.version.split()[0]}")
