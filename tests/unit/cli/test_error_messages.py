import pytest

from meteora.cli.error_messages import with_options
from meteora.client import Conflict
from meteora.client.core.retry import MAJORITY_RUNS
from meteora.client.net import reasons
from tests.unit.cli.conftest import Run


@pytest.mark.parametrize(
    ("phrase", "option"),
    [
        (reasons.CA_TO_TRUST, "--cacert"),
        (reasons.TRUSTED_CA, "--cacert"),
        (reasons.EXPECTED_NAME, "--server-name"),
        (reasons.WANTED_CERTIFICATE, "--cert, --key"),
        (reasons.OWN_CERTIFICATE, "--cert, --key"),
        (reasons.TOO_LONG, "--max-request-bytes"),
    ],
)
def test_option_stands_behind_the_phrase_that_it_helps_with(phrase: str, option: str) -> None:
    assert with_options(f"it failed: {phrase}, or so") == f"it failed: {phrase} ({option}), or so"


def test_error_of_a_request_escapes_its_keys() -> None:
    assert r"ä\x1b[2J\n\xff is absent" in str(Conflict({"ä\x1b[2J\n\udcff": None}))


def test_command_escapes_control_characters_in_errors(run: Run) -> None:
    assert r"a\x07\x9b" in run("verify", "a\x07\x9b").err


def test_missing_majority_leads_to_recovery() -> None:
    assert with_options(f"check that {MAJORITY_RUNS}").endswith("see `meteora recover --help`")
