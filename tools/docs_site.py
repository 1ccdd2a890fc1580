"""Extensions of MkDocs for `make docs`: pages and pictures from other files of the repository.

- `reference/wire.md` is made of the proto files, and `reference/commands.md` of the help of the commands.
- The README, the changelog and the contributors' page are pages, too. They stand at the root, so their links differ.

MkDocs calls the functions by their names (see `hooks` in mkdocs.yml).
"""

import re
from pathlib import Path
from typing import Final

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files

from tools import command_reference, proto_reference

ROOT: Final = Path(__file__).resolve().parent.parent
PAGES: Final = {"index.md": "README.md", "CONTRIBUTING.md": "CONTRIBUTING.md", "CHANGELOG.md": "CHANGELOG.md"}
"""Pages of the site, and the files at the root that they are made of."""

_LINK_TO_DOCS: Final = re.compile(r'(?<=\]\()docs/|(?<=src=")docs/')


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Adds what is not in docs/."""
    files.append(File.generated(config, "reference/wire.md", content=proto_reference.reference()))
    files.append(File.generated(config, "reference/commands.md", content=command_reference.reference()))
    for page, source in PAGES.items():
        files.append(File.generated(config, page, content=_LINK_TO_DOCS.sub("", (ROOT / source).read_text())))
    return files
