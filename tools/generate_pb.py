"""Generates `src/meteora/pb` from `meteora-proto/proto`; with `--check`, only says whether it is current.

protoc writes modules for the top of Python's path and for protobuf's default pool. This tool moves them:

- **Into the package.** The protos import one another relative to their own folder, because users call them from there.
  The imports of the generated modules name `meteora.pb`.
- **Into a pool of our own**, `meteora.descriptors.POOL`, so that a program can import other packages with a `kv.proto`.
- **Down to the floors of `pyproject.toml`.** protoc's code refuses every runtime that is older than protoc itself.

A pool takes each file name once, and a file's name is its path below `meteora-proto/proto`. So protos that come from
another project get a folder: etcd's `kv.proto` is `etcd/kv.proto` there, is imported by that name, and becomes
`meteora.pb.etcd.kv_pb2`. The files at the top keep their names, which are promised to users. One pool for all of them
lets gRPC reflection describe every service, with no two files of one name in its answers. Google's protos are not in
that pool, so protoc does not find them either: drop such imports, or add the files to the pool first.

The stubs that say which request and reply a method has come from mypy-protobuf. Without them every reply would be
`Any`.
"""

import argparse
import re
import sys
import tempfile
import tomllib
from pathlib import Path

from grpc_tools import protoc

ROOT = Path(__file__).resolve().parent.parent
PROTOS = ROOT / "meteora-proto" / "proto"
PACKAGE = ROOT / "src" / "meteora" / "pb"

DOCSTRING = '"""Generated from meteora-proto/proto by `make proto`. Never edited."""\n'

IMPORTS = (
    (r"^from (?!google\.)([\w.]+) import (\w+_pb2)\b", r"from meteora.pb.\1 import \2"),
    (r"^import (\w+_pb2)\b", r"from meteora.pb import \1"),
)
"""Rewrites the imports of one generated module by another."""

POOL = (
    (
        r"^from google\.protobuf import descriptor_pool as _descriptor_pool$",
        "from meteora.descriptors import POOL as _POOL",
    ),
    (
        r"^from google\.protobuf\.internal import builder as _builder$",
        "from meteora.descriptors import builder as _builder",
    ),
    (r"_descriptor_pool\.Default\(\)", "_POOL"),
    (r"(?<=BuildTopDescriptorsAndMessages\(DESCRIPTOR, )'[\w.]+'", "__name__"),
)
"""Rewrites what a generated module does with the default pool; each occurs once."""


def generate(protos: Path, target: Path) -> None:
    """Write the modules for the files in `protos` into `target`. Raises `RuntimeError` if protoc fails."""
    names = [str(path) for path in sorted(protos.rglob("*.proto"))]
    plugin = f"--plugin=protoc-gen-mypy_grpc={Path(sys.executable).with_name('protoc-gen-mypy_grpc')}"
    outs = [f"--{kind}_out={target}" for kind in ("python", "pyi", "grpc_python")] + [f"--mypy_grpc_out=quiet:{target}"]
    if protoc.main(["protoc", f"-I{protos}", plugin, *outs, *names]) != 0:
        raise RuntimeError("protoc failed")
    for path in target.rglob("*_pb2*.py*"):
        text = path.read_text()
        if "_pb2_grpc.py" in path.name and "Stub:" not in text:
            # Of a file without services there is nothing to call or to serve.
            path.unlink()
            continue
        for pattern, replacement in IMPORTS:
            text = re.sub(pattern, replacement, text, flags=re.MULTILINE)
        text = _for_the_floors(text)
        path.write_text(_in_our_pool(text) if path.name.endswith("_pb2.py") else text)
    for folder in {target, *(path.parent for path in target.rglob("*.py"))}:
        (folder / "__init__.py").write_text(DOCSTRING)


def _for_the_floors(text: str) -> str:
    needs = " ".join(tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"])
    floors = dict(re.findall(r"(\S+)>=(\d+\.\d+)", needs))
    # No version passes protobuf's check in all releases: 6.30 and 6.31 warn of 5.29 at each import.
    text = re.sub(r"from google\.protobuf import runtime_version .*\n|_runtime_version\.Validate[^)]+\)\n", "", text)
    return re.sub(r"(?<=GRPC_GENERATED_VERSION = ')[\d.]+", f"{floors['grpcio']}.0", text)


def _in_our_pool(text: str) -> str:
    for pattern, replacement in POOL:
        text, count = re.subn(pattern, replacement, text, flags=re.MULTILINE)
        if count != 1:
            raise RuntimeError(f"protoc generates other code than this tool knows: {count} matches of {pattern}")
    return text


def _files(folder: Path) -> dict[Path, str]:
    """Return the text of all modules and stubs in a folder, by their paths in it."""
    return {path.relative_to(folder): path.read_text() for path in folder.rglob("*.py*") if path.suffix != ".pyc"}


def main() -> int:
    """Return the exit status: 1 if `--check` found a difference."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--check", action="store_true", help="write nothing; exit 1 if the package is not current")
    check = parser.parse_args().check
    with tempfile.TemporaryDirectory() as folder:
        generate(PROTOS, Path(folder))
        expected = _files(Path(folder))
    present = _files(PACKAGE)
    stale = sorted(path for path in expected.keys() | present.keys() if expected.get(path) != present.get(path))
    if check:
        if stale:
            print(f"meteora/pb is not what `make proto` generates: {', '.join(map(str, stale))}", file=sys.stderr)
        return 1 if stale else 0
    for path in stale:
        if path in expected:
            (PACKAGE / path).parent.mkdir(parents=True, exist_ok=True)
            (PACKAGE / path).write_text(expected[path])
        else:
            (PACKAGE / path).unlink()
    return 0


if __name__ == "__main__":
    sys.exit(main())
