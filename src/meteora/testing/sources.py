"""An import hook that prefers sources to compiled modules, because simulations patch the code in memory."""

import sys
from collections.abc import Sequence
from importlib.abc import MetaPathFinder
from importlib.machinery import SOURCE_SUFFIXES, FileFinder, ModuleSpec, SourceFileLoader
from types import ModuleType


class _Sources(MetaPathFinder):
    """A finder that resolves Meteora's modules to their source files."""

    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if path is None or not fullname.startswith("meteora."):
            return None
        finders = (FileFinder(folder, (SourceFileLoader, SOURCE_SUFFIXES)) for folder in path)
        return next((spec for finder in finders if (spec := finder.find_spec(fullname, target))), None)


def load_sources() -> None:
    """Import Meteora's modules from source from now on, unless `meteora.raft` is already loaded.

    Loaded modules are unaffected. Switching after `raft` is loaded could mix compiled node modules with incompatible
    sources.
    """
    if "meteora.raft" not in sys.modules:
        sys.meta_path.insert(0, _Sources())
