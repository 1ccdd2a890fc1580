"""The generated files in the repository are those that their generators make."""

import subprocess
import sys

import pytest

from tests.house.source import ROOT


@pytest.mark.parametrize(
    "generator",
    [
        "generate_pb.py",
        "generate_blocking_client.py",
        "generate_configuration_reference.py",
        "generate_python_reference.py",
    ],
)
def test_what_is_generated_is_current(generator: str) -> None:
    outcome = subprocess.run(
        [sys.executable, ROOT / "tools" / generator, "--check"], capture_output=True, text=True, check=False
    )
    assert outcome.returncode == 0, outcome.stderr + outcome.stdout
