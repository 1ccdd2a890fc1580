"""Generates the blocking client from the asyncio one; with `--check`, only says whether it is current.

Both clients wait at the same places: `await` is removed, the names of the asyncio client are replaced, and the result
is formatted. Code that needs more changes belongs into modules that are written by hand, such as `net/async_pool.py`
and `net/blocking_pool.py`.
"""

import argparse
import difflib
import re
import subprocess
import sys
from pathlib import Path

CLIENT = Path(__file__).resolve().parent.parent / "src" / "meteora" / "client"
SOURCES = {
    **{part: f"aio/{part}.py" for part in ("admin", "calls", "fence", "history", "reader", "sender", "writer")},
    "client": "async_client.py",
}
"""The files that are written by hand, by the modules of `_generated` that are their twins."""

MAX_LINE_CHARACTERS = 120

REPLACEMENTS = (
    # The words of the modules and the class about themselves come first: they hold words that are replaced below.
    (r"^The asyncio client of a Meteora cluster\.", "The blocking client of a Meteora cluster."),
    (r"any number of tasks on one event loop", "any number of threads"),
    (r"\b(the|one) asyncio client\b", r"\1 blocking client"),
    (r" on asyncio\b", ""),
    (r"\basync (def|with|for)\b", r"\1"),
    (r"\bawait ", ""),
    (r"\bAsyncGenerator\[(.*), None\]", r"Generator[\1, None, None]"),
    (r"\bAsyncGenerator\b", "Generator"),
    (r"\baclosing\b", "closing"),
    (r"\bAsyncPool\b", "BlockingPool"),
    (r"\bclient\.aio\.coordination\b", "client.recipes.blocking"),
    (r"\bclient\.aio\b", "client._generated"),
    (r"\s+The blocking twin is generated from this file\.\n?", ""),
    (r"The blocking twin is generated from this file, so it contains", "This file contains"),
    (r"\bAsync([A-Z])", r"\1"),
    (r"\basync_(\w+)\b", r"blocking_\1"),
    (r"\b__aenter__\b", "__enter__"),
    (r"\b__aexit__\b", "__exit__"),
)

LEFTOVERS = re.compile(r"async|await", re.IGNORECASE)
"""Words that must not remain: they would mean that a replacement is missing."""


def blocking(sources: dict[str, str]) -> dict[str, str]:
    """Return the blocking twins of the asyncio client's sources by their parts.

    Raises `ValueError` if a replacement is missing, or is of no use.
    """
    unused = {pattern for pattern, _ in REPLACEMENTS}
    twins = {}
    for part, source in sources.items():
        text = source.removeprefix('"""')
        for pattern, replacement in REPLACEMENTS:
            text, count = re.subn(pattern, replacement, text, flags=re.MULTILINE)
            if count:
                unused.discard(pattern)
        if leftover := LEFTOVERS.search(text):
            line = text.count("\n", 0, leftover.start()) + 1
            raise ValueError(f"{SOURCES[part]}:{line}: no replacement covers {leftover[0]!r}")
        twins[part] = formatted(f'# Generated from {SOURCES[part]} by `make fix`: never edit it.\n"""{text}')
    if unused:
        raise ValueError(f"nothing in the asyncio client matches {', '.join(sorted(unused))}")
    return twins


def formatted(source: str) -> str:
    """`source` with its imports in order and its lines broken as ruff breaks them."""
    for arguments in (
        ["check", "--quiet", "--isolated", "--select", "I", "--fix", "--config", 'src = ["src"]'],
        ["format", "--quiet", "--isolated", "--line-length", str(MAX_LINE_CHARACTERS)],
    ):
        command = [sys.executable, "-m", "ruff", *arguments, "--stdin-filename", str(CLIENT / "blocking.py"), "-"]
        source = subprocess.run(command, input=source, stdout=subprocess.PIPE, text=True, check=True).stdout
    return source


def difference(name: str, present: str, expected: str) -> str:
    """Return the changes of a new generation as a unified diff."""
    lines = (present.splitlines(keepends=True), expected.splitlines(keepends=True))
    return "".join(difflib.unified_diff(*lines, fromfile=name, tofile=f"{name} (generated)"))


def main() -> int:
    """The exit status: 1 if `--check` found a difference."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--check", action="store_true", help="write nothing; exit 1 if the client is not current")
    check = parser.parse_args().check
    twins = blocking({part: (CLIENT / source).read_text() for part, source in SOURCES.items()})
    is_current = True
    for part, expected in twins.items():
        target = CLIENT / "_generated" / f"{part}.py"
        present = target.read_text() if target.exists() else ""
        if present == expected:
            continue
        if check:
            is_current = False
            print(f"{target.name} is not what `make fix` generates from {SOURCES[part]}:", file=sys.stderr)
            print(difference(target.name, present, expected), file=sys.stderr)
        else:
            target.write_text(expected)
    return 0 if is_current else 1


if __name__ == "__main__":
    sys.exit(main())
