"""Long options with one dash are rejected; short options with their values are not."""

import click
import pytest

from meteora.cli import commands
from meteora.cli.one_dash import reject_one_dash
from tests.unit.cli.conftest import Run


def check(line: str) -> None:
    reject_one_dash(click.Context(commands), line.split())


@pytest.mark.parametrize(
    "line",
    [
        "start -data-dir=/x",
        "start -i 2 -data-dir /x",
        "start -datadir=/x",
        "start -d=/x",
        "start -debug",
        "start -auto-tls",
        "restore file -data-directory=/x",
        "user list -address=127.0.0.1:1",
    ],
)
def test_long_option_with_one_dash_is_rejected(line: str) -> None:
    with pytest.raises(click.UsageError, match="two dashes"):
        check(line)


@pytest.mark.parametrize(
    "line",
    [
        "start -d/x -i2 -ldebug -amy-host -pnode-1:7000",
        "start -ddata",
        "start -dmy-data",
        "start -d/x=y",
        "start -dnode=1",
        "start -d -data-dir=x",
        "status -ojson",
        "put -- key -data-dir=/x",
        "lock name etcd -data-dir=/x",
    ],
)
def test_short_options_and_values_pass(line: str) -> None:
    check(line)


def test_error_names_the_option_without_its_value(run: Run) -> None:
    status, _, error = run("verify", "-data-dir=secret")
    assert (status, "-data-dir: " in error, "secret" in error) == (2, True, False)
