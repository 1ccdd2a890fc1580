"""Puts the modules that the Python client imports into the wheel meteora-kv-client. Hatchling calls this hook."""

import ast
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

SOURCE: Final = Path(__file__).resolve().parent.parent / "src"


class ClientModules(BuildHookInterface):  # type: ignore[misc]  # hatchling is there for builds alone
    """The build hook."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:  # noqa: ARG002  hatchling's
        """Add the files to the wheel."""
        # The imports of the top package lead to the server, and so are not followed.
        files = {SOURCE / "meteora" / name for name in ("__init__.py", "installation.py", "py.typed")}
        due = set((SOURCE / "meteora" / "client").rglob("*.py"))
        while due:
            files |= due
            due = {file for each in due for name in _imports_of(each) for file in _files_of(name)} - files
        build_data["force_include"].update({str(each): each.relative_to(SOURCE).as_posix() for each in sorted(files)})


def _imports_of(file: Path) -> Iterator[str]:
    """Yield the full name of each thing that a file imports."""
    for node in ast.walk(ast.parse(file.read_bytes())):
        if isinstance(node, ast.Import):
            yield from (each.name for each in node.names)
        elif isinstance(node, ast.ImportFrom):
            yield from (f"{node.module}.{each.name}" for each in node.names)


def _files_of(name: str) -> Iterator[Path]:
    """Yield our files that the import of a name loads, and their stubs."""
    path = SOURCE
    for part in name.split("."):
        # A class has no file, although a file system that ignores case may find one.
        if part != part.lower():
            return
        path /= part
        yield from filter(Path.is_file, (path / "__init__.py", path.with_suffix(".py"), path.with_suffix(".pyi")))
