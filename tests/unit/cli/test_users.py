"""The command lines for users: their requests, and that no password stands in one. Tests of nodes cover the effects."""

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import click
import pytest

from meteora.cli import commands
from meteora.cli.parameters import EnvironmentOption
from meteora.cli.users import _format_permission, _range
from meteora.client import Permission
from tests.unit.cli.conftest import Run
from tests.unit.client.remote import Remote


def all_options(command: click.Command) -> Iterator[str]:
    for parameter in command.params:
        yield from parameter.opts
    if isinstance(command, click.Group):
        for each in command.commands.values():
            yield from all_options(each)


def test_no_option_takes_a_password() -> None:
    assert {each for each in all_options(commands) if "password" in each} == {
        "--etcd-password-file",
        "--password-file",
        "--new-password-file",
        "--no-password",
    }


def test_a_password_behind_a_name_is_refused_and_not_repeated(run: Run) -> None:
    status, _, err = run("get", "a", "--user", "alice:secret", "-a", "127.0.0.1:9")
    assert (status, "--password-file" in err, "secret" in err) == (2, True, False)


@pytest.mark.parametrize(
    ("key", "end", "prefix", "from_key", "expected"),
    [
        ("a", "", False, False, (b"a", b"")),
        ("a", "c", False, False, (b"a", b"c")),
        ("a/", "", True, False, (b"a/", b"a0")),
        ("", "", True, False, (b"\x00", b"\x00")),
        ("a", "", False, True, (b"a", b"\x00")),
    ],
)
def test_keys_as_they_are_typed(
    key: str, end: str, prefix: bool, from_key: bool, expected: tuple[bytes, bytes]
) -> None:
    assert _range(key, end, prefix=prefix, from_key=from_key) == expected


def test_a_range_that_is_given_twice_is_refused(run: Run) -> None:
    status, _, err = run("role", "grant-permission", "r", "read", "a", "b", "--prefix", "-a", "127.0.0.1:9")
    assert status == 2
    assert "are mutually exclusive" in err


@pytest.mark.parametrize(
    ("permission", "words"),
    [
        (Permission("read", b"a"), "read 'a'"),
        (Permission("write", b"a/", b"a0"), "write prefix 'a/'"),
        (Permission("readwrite", b"a", b"c"), "readwrite from 'a' up to but excluding 'c'"),
        (Permission("read", b"\xff", b"\x00"), "read from b'\\xff' on"),
    ],
)
def test_a_permission_in_words(permission: Permission, words: str) -> None:
    assert _format_permission(permission) == words


@pytest.mark.parametrize("content", ["", "\nsecond line\n"])
def test_a_file_without_a_password_is_refused(run: Run, tmp_path: Path, content: str) -> None:
    (tmp_path / "file").write_text(content)
    status, _, err = run("get", "a", "--user", "alice", "--password-file", str(tmp_path / "file"))
    assert (status, "has no password" in err) == (2, True)


def test_a_password_file_that_is_not_there_is_refused(run: Run, tmp_path: Path) -> None:
    status, _, err = run("get", "a", "--user", "alice", "--password-file", str(tmp_path / "none"))
    assert (status, "none can't be read: No such file" in err) == (2, True)


@pytest.mark.parametrize("line", ["", "\n"])
def test_without_a_terminal_and_a_password_it_is_said_how_to_give_one(line: str) -> None:
    command = [sys.executable, "-m", "meteora", "user", "add", "alice"]
    done = subprocess.run(
        command,
        input=line,
        capture_output=True,
        text=True,
        timeout=30,
        start_new_session=True,
        check=False,
    )
    assert (done.returncode, done.stdout) == (2, "")
    assert done.stderr.startswith(
        "meteora: error: there is no terminal to ask for the password, and stdin has none: use --new-password-file"
    )


def test_status_of_auth_asks_for_no_password(run: Run, node: Remote) -> None:
    """Nobody is there to type one: the command would fail before it had asked the node."""
    status, _, err = run("auth", "status", "--user", "root", "--timeout", "0.2", "-a", node.endpoint)
    assert (status, "password" in err) == (3, False)


@pytest.mark.parametrize(
    "arguments",
    [
        ["user", "add", "jos\udce9", "--no-password"],
        ["role", "get", "jos\udce9"],
        ["user", "grant-role", "alice", "\udce9"],
        ["add-member", "-i", "9", "h\udce9:1"],
        ["status", "-a", "h\udce9:1"],
        ["get", "key", "--user", "\udce9"],
        ["get", "key", "--at", "\udce9"],
        ["get", "key", "--server-name", "\udce9"],
        ["config", "show", "--address", "\udce9"],
        ["config", "show", "--initial-cluster", "a:1,\udce9:1"],
    ],
)
def test_text_that_is_not_utf8_is_refused_as_wrong_usage(run: Run, arguments: list[str]) -> None:
    status, _, err = run(*arguments)
    assert (status, "is not UTF-8" in err, err.count("\n")) == (2, True, 1)


def test_only_keys_and_values_may_be_any_bytes() -> None:
    texts = {
        parameter.name for command in all_commands(commands) for parameter in command.params if is_any_text(parameter)
    }
    assert texts == {"key", "value", "range_end", "prefix", "puts", "deletes", "absents", "separator"}


def is_any_text(parameter: click.Parameter) -> bool:
    return type(parameter.type) is click.types.StringParamType


def all_commands(command: click.Command) -> Iterator[click.Command]:
    yield command
    if isinstance(command, click.Group):
        for each in command.commands.values():
            yield from all_commands(each)


def test_options_from_the_environment_lose_traces_of_files() -> None:
    options = [each for command in all_commands(commands) for each in command.params if each.envvar]
    assert [each.name for each in options if not isinstance(each, EnvironmentOption)] == []
