"""The procedures of the manual, read from its pages, so that a test types what an operator would."""

import re
from textwrap import dedent
from typing import NamedTuple

from tests.house.source import ROOT


class Step(NamedTuple):
    text: str
    """The prose, which can say where to type."""
    commands: str


def steps(page: str, heading: str) -> list[Step]:
    """Return the numbered steps of a section."""
    (section,) = re.findall(
        rf"^##+ {re.escape(heading)}\n(.*?)(?=^##|\Z)", (ROOT / page).read_text(), re.MULTILINE | re.DOTALL
    )
    found = []
    for item in re.findall(r"^\d+\. (.*\n(?:(?:    .*)?\n)*)", section, re.MULTILINE):
        parts = re.split(r"^ *```.*\n", item, flags=re.MULTILINE)
        found.append(Step(" ".join("".join(parts[::2]).split()), "".join(map(dedent, parts[1::2])).strip()))
    assert found, f"{heading} has no steps"
    return found
