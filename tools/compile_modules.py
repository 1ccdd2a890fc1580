"""Compiles the hot modules by mypyc while a wheel is built, if a C compiler and Python's headers are at hand.

Hatchling calls this hook. `pyproject.toml` lists the modules. If nothing can be compiled, or compiling fails, the wheel
is pure Python. METEORA_COMPILE=0 asks for that; METEORA_COMPILE=1 makes each failure an error.

Without the compiled modules, a request takes 1.5 to 2 times the CPU.
"""

import os
import shutil
import sysconfig
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from tempfile import mkdtemp
from typing import Any, Final

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

LIBRARY: Final = "meteora.compiled"
"""The code of all modules is in one library; mypyc appends `__mypyc` to its name."""

MYPY_OPTIONS: Final = (
    "--config-file=",
    "--cache-dir=/dev/null",
    # The result must not depend on the packages that are installed.
    "--no-site-packages",
    "--ignore-missing-imports",
    # `make check` checks the types.
    "--follow-imports=silent",
    "--disable-error-code=overload-cannot-match",
)

COMPILER_OPTIONS: Final = (
    # Newer compilers have more warnings.
    "-Wno-error",
    # Calls need no jump through a table. That is slow in a lone request, which finds the processor's caches cold.
    "-fvisibility=hidden",
    "-fno-plt",
)


class CompiledModules(BuildHookInterface):  # type: ignore[misc]  # hatchling is there for builds alone
    """The build hook."""

    def dependencies(self) -> list[str]:
        """Return the packages that compiling needs."""
        return [] if _obstacle() else list(self.config["requires"])

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Compile the modules and add them to the wheel."""
        wanted = os.environ.get("METEORA_COMPILE")
        if version == "editable" or wanted == "0":
            return
        self._folder = Path(mkdtemp(prefix="meteora-compiled-"))
        try:
            if obstacle := _obstacle():
                raise RuntimeError(obstacle)
            libraries = _compile(Path(self.root, "src"), self.config["modules"], self._folder)
        except (Exception, SystemExit) as error:
            if wanted == "1":
                raise
            self.app.display_warning(f"Meteora becomes pure Python, which is slower: {error}")
            return
        build_data["force_include"].update(libraries)
        build_data["pure_python"], build_data["infer_tag"] = False, True

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:  # noqa: ARG002  hatchling's
        """Remove what was compiled: the wheel has it."""
        if hasattr(self, "_folder"):
            shutil.rmtree(self._folder)


def _obstacle() -> str | None:
    """Return why nothing can be compiled, or None."""
    if os.environ.get("METEORA_COMPILE") == "0":
        return "METEORA_COMPILE is 0"
    compiler = (os.environ.get("CC") or sysconfig.get_config_var("CC") or "cc").split()[0]
    if shutil.which(compiler) is None:
        return f"there is no C compiler ({compiler})"
    if not Path(sysconfig.get_path("include"), "Python.h").exists():
        return "Python's headers are missing (on Debian and Ubuntu: apt-get install python3-dev)"
    return None


def _compile(source: Path, modules: Sequence[str], folder: Path) -> dict[str, str]:
    """Return the path of each compiled library, and its path in the wheel."""
    # Installed only if there is a compiler.
    from mypyc.build import mypycify  # noqa: PLC0415
    from setuptools._distutils.ccompiler import new_compiler  # noqa: PLC0415
    from setuptools._distutils.sysconfig import customize_compiler  # noqa: PLC0415

    before = Path.cwd()
    # mypyc writes the paths of the modules into tracebacks.
    os.chdir(source)
    try:
        # Optimisation at link time takes longer, and gains nothing.
        extensions = mypycify(
            [*MYPY_OPTIONS, *modules],
            opt_level="2",
            debug_level="0",
            multi_file=True,
            target_dir=str(folder),
            group_name=LIBRARY,
        )
    finally:
        os.chdir(before)
    compiler = new_compiler()
    customize_compiler(compiler)
    headers = [sysconfig.get_path("include"), str(folder / LIBRARY.partition(".")[0])]

    def compiled(extension: Any, path: str) -> list[str]:
        return list(
            compiler.compile(
                [path],
                output_dir=str(folder / "objects"),
                include_dirs=[*extension.include_dirs, *headers],
                extra_postargs=[*extension.extra_compile_args, *COMPILER_OPTIONS],
            )
        )

    with ThreadPoolExecutor(os.cpu_count()) as threads:
        jobs = [[threads.submit(compiled, each, path) for path in each.sources] for each in extensions]
    libraries: dict[str, str] = {}
    for extension, parts in zip(extensions, jobs, strict=True):
        place = extension.name.replace(".", "/") + sysconfig.get_config_var("EXT_SUFFIX")
        path = str(folder / "libraries" / place)
        compiler.link_shared_object([each for part in parts for each in part.result()], path)
        libraries[path] = place
    return libraries
