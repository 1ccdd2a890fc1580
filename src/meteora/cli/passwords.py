"""Password input from a prompt, a file, stdin or the environment, but never from the command line.

From a file or stdin, the password is one line, excluding the line ending and any byte order mark. See `passwords_of`
for a compatibility exception.
"""

import codecs
import io
import os
import re
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import click

from meteora.cli.output import warn
from meteora.cli.standard_input import NAME, is_terminal, read_line
from meteora.errors import ConfigurationError, printable
from meteora.text_files import TextLines, decoded, read_file, strip_bom_and_newline

VARIABLE: Final = "METEORA_PASSWORD"

MAX_FILE_BYTES: Final = 64 * 1024
"""Maximum size of a password file. A node accepts passwords of up to 1024 bytes, but the file may have more lines."""

_STANDARD_INPUT: Final = frozenset({"-", "/dev/stdin", "/dev/fd/0"})
"""Paths that refer to stdin. Only one line is read from them, because a key's value may follow."""


def password_of(username: str, file: Path | None) -> str:
    """Return the password that a user logs in with: from a file, the environment, the terminal, or stdin."""
    return passwords_of(username, file)[0]


def passwords_of(username: str, file: Path | None) -> Sequence[str]:
    """Return the login password, possibly followed by the variant that release 0.2.0 would have read.

    That release kept a byte order mark and a variable's trailing newline, so passwords set with it may include them.
    """
    if file is not None:
        return _read_passwords(file)
    variable = os.environ.get(VARIABLE, "")
    if given := strip_bom_and_newline(variable):
        password = decoded(os.fsencode(given), VARIABLE)
        return [password] if given == variable else [password, variable]
    return [prompt_password(f"Password for {username}", "--password-file")]


def new_password(name: str, file: Path | None) -> str:
    """Read a new password from a file or a prompt. If stdin is a terminal, the prompt asks twice."""
    if file is not None:
        password = read_password(file)
        if password != password.strip():
            warn(f"the password in {file} begins or ends with a space, which is treated as part of the password")
        return password
    password = prompt_password(f"New password for {name}", "--new-password-file")
    if is_terminal() and password != prompt_password("Again", "--new-password-file"):
        raise click.ClickException("the two passwords differ")
    return password


def read_password(file: Path) -> str:
    """Return the first line of a file, or the next line of standard input. Raises `ConfigurationError`."""
    return _read_passwords(file)[0]


def _read_passwords(file: Path) -> Sequence[str]:
    if str(file) in _STANDARD_INPUT:
        return [_password_in(read_line(MAX_FILE_BYTES), NAME)]
    content = read_file(file, MAX_FILE_BYTES)
    try:
        password = _password_in(TextLines(io.BytesIO(content), MAX_FILE_BYTES).read(), str(file))
    except UnicodeDecodeError as error:
        raise ConfigurationError(f"{file} can't be read: {error}") from error
    return [password, f"\ufeff{password}"] if content.startswith(codecs.BOM_UTF8) else [password]


def prompt_password(prompt: str, option: str) -> str:
    """Prompt for a password without echo. Without a terminal, read the next line of stdin.

    `option` is the password file option to suggest in the error message.
    """
    if _has_terminal():
        try:
            return str(click.prompt(printable(prompt), hide_input=True, err=True))
        except UnicodeDecodeError:
            raise click.UsageError("the input is not in the encoding of this terminal: check its locale") from None
    line = read_line(MAX_FILE_BYTES)
    if not line.strip(b"\r\n"):
        # An empty line usually comes from an unset variable in a script.
        raise click.UsageError(f"there is no terminal to ask for the password, and stdin has none: use {option}")
    return _password_in(line, NAME)


def _password_in(line: bytes, name: str) -> str:
    if len(line) >= MAX_FILE_BYTES:
        raise ConfigurationError(f"the first line of {name} is too long for a password")
    password = re.split("[\r\n]", decoded(line, name), maxsplit=1)[0]
    if not password:
        raise ConfigurationError(f"the first line of {name} has no password")
    return password


def _has_terminal() -> bool:
    """Return whether there is a terminal, even if standard input is a file or a pipe."""
    try:
        os.close(os.open("/dev/tty", os.O_RDWR | os.O_NOCTTY | os.O_CLOEXEC))
    except OSError:
        return is_terminal()
    return True
