"""Supports reviews of the source's English: draws a sample of its texts, or checks that commits change no code."""

import argparse
import ast
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from random import Random
from typing import Final

ROOT: Final = Path(__file__).resolve().parent.parent
GENERATED: Final = {"pb", "_generated"}
SAMPLE_SIZES: Final = {"docstring": 200, "message": 100}

MESSAGE: Final = re.compile(r"[a-z]{2} \S+ \S*[a-z]{2}")
"""A string literal counts as a message if it has three or more words."""


def is_docstring(node: ast.AST) -> bool:
    """Return whether a node is the docstring of a module, class, function or attribute."""
    return isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant) and isinstance(node.value.value, str)


def texts(node: ast.AST) -> Iterator[tuple[str, ast.expr]]:
    """Yield the kind and the literal of each docstring and message."""
    if isinstance(node, ast.Expr) and is_docstring(node):
        yield "docstring", node.value
    elif isinstance(node, ast.Constant | ast.JoinedStr):
        if MESSAGE.search(ast.unparse(node)):
            yield "message", node
    else:
        for child in ast.iter_child_nodes(node):
            yield from texts(child)


def print_sample(seed: int) -> None:
    """Print a uniform sample of the hand-written texts, each with its location."""
    found: dict[str, list[str]] = {kind: [] for kind in SAMPLE_SIZES}
    for path in sorted((ROOT / "src").rglob("*.py")):
        name = path.relative_to(ROOT)
        if GENERATED.isdisjoint(name.parts):
            for kind, literal in texts(ast.parse(path.read_bytes())):
                found[kind].append(f"{name}:{literal.lineno} {ast.unparse(literal)}")
    for kind, size in SAMPLE_SIZES.items():
        for number, text in enumerate(sorted(Random(seed).sample(found[kind], size)), start=1):
            print(kind, number, text)


def git(*arguments: str) -> str:
    """Return the output of a Git command."""
    return subprocess.check_output(["git", *arguments], cwd=ROOT, encoding="utf-8")


def code_of(commit: str, name: str) -> str:
    """Return the syntax tree of a file without its docstrings."""
    tree = ast.parse(git("show", f"{commit}:{name}"))
    for node in ast.walk(tree):
        for field, value in ast.iter_fields(node):
            if isinstance(value, list):
                setattr(node, field, [each for each in value if not is_docstring(each)])
    return ast.dump(tree)


def has_same_code(commit: str) -> bool:
    """Print and return whether a commit changes only docstrings and comments in Python files."""
    changes = [
        line.split("\t")
        for line in git("diff", "--name-status", "--no-renames", f"{commit}^", commit, "--", "*.py").splitlines()
    ]
    differing = [
        name for status, name in changes if status != "M" or code_of(f"{commit}^", name) != code_of(commit, name)
    ]
    print(f"{commit}: code differs in {len(differing)} of {len(changes)} files", *differing)
    return not differing


def main() -> int:
    """Run the command, and return its exit status."""
    parser = argparse.ArgumentParser(description=__doc__)
    mode = parser.add_mutually_exclusive_group(required=True)
    mode.add_argument("--sample", type=int, metavar="SEED", help="print 200 docstrings and 100 messages")
    mode.add_argument(
        "--same-code", nargs="+", metavar="COMMIT", help="compare each commit's syntax trees with its parent's"
    )
    options = parser.parse_args()
    if options.same_code:
        results = [has_same_code(commit) for commit in options.same_code]
        return 0 if all(results) else 1
    print_sample(options.sample)
    return 0


if __name__ == "__main__":
    sys.exit(main())
