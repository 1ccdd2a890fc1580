"""Entry point for `meteora` and `python -m meteora`.

Importing the CLI takes a moment. Ctrl-C during the import exits without a traceback, as it does later.
"""

import sys
from typing import NoReturn

from meteora import imports

_INTERRUPTED = 130
"""Exit status after Ctrl-C. It duplicates `meteora.cli.exit_status`, which may not be imported yet."""


def main() -> NoReturn:
    """Run the command line of this process, and exit with its status."""
    imports.owns_process = True
    try:
        with imports.without_collection():
            from meteora.cli import main as run  # noqa: PLC0415  so that an interruption is handled here
    except KeyboardInterrupt:
        sys.exit(_INTERRUPTED)
    run()


if __name__ == "__main__":
    main()
