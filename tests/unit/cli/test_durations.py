"""Each option for a time span takes a unit."""

import json
import re

import click
import pytest

from tests.house.test_documentation import COMMANDS

DURATIONS = {
    f"{name} {option.opts[-1]}": option
    for name, command in COMMANDS.items()
    for option in command.params
    if re.search("seconds|timeout|ttl|wait|keep", option.name) or isinstance(option.type, click.types.FloatParamType)
}


def test_each_option_takes_minutes():
    assert {name: each.type.convert("1m", each, None) for name, each in DURATIONS.items()} == dict.fromkeys(
        DURATIONS, 60
    )


@pytest.mark.parametrize("text", ["soon", "nan", "-1m", "10 minutes", ""])
@pytest.mark.parametrize("option", ["--ttl", "--wait"])
def test_wrong_duration_gets_an_example(run, option, text):
    status, _, error = run("lock", f"{option}={text}", "name", "true")
    assert status == 2
    assert "10m" in error


def test_file_and_variable_take_a_unit(run, tmp_path, monkeypatch):
    (tmp_path / "node.toml").write_text('auth-token-ttl-seconds = "10m"')
    monkeypatch.setenv("METEORA_HEARTBEAT_SECONDS", "250ms")
    shown = json.loads(run("config", "show", "--config", str(tmp_path / "node.toml"), "-o", "json").out)
    assert (shown["auth-token-ttl-seconds"]["value"], shown["heartbeat-seconds"]["value"]) == (600, 0.25)
