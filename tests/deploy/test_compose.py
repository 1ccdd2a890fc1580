"""Checks of the compose file that need no engine. platforms/with_compose.py runs it."""

import subprocess
import sys
from pathlib import Path

from meteora.client import environment
from tests.deploy.manifests import COMPOSE, VARIABLES, compose


def test_it_is_what_the_specification_allows() -> None:
    command = [
        Path(sys.executable).with_name("check-jsonschema"), "--builtin-schema", "vendor.compose-spec", str(COMPOSE)
    ]  # fmt: skip
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr


def test_services_set_only_variables_that_commands_read() -> None:
    names = {name for each in compose()["services"].values() for name in each["environment"]}
    assert names <= VARIABLES | environment.VARIABLES
