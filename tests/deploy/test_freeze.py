"""A node on a frozen file system answers nothing. No shipped probe may restart it within a minute."""

import re

from meteora.server.process.service_manager import _PINGS_PER_PERIOD
from tests.deploy.manifests import UNIT, of_image, stateful_set

FREEZE_SECONDS = 60


def test_watchdog_outlasts_a_freeze_that_begins_just_before_a_ping() -> None:
    seconds = int(re.search(r"^WatchdogSec=(\d+)s$", UNIT.read_text(), re.MULTILINE)[1])
    assert seconds - seconds / _PINGS_PER_PERIOD > FREEZE_SECONDS


def test_liveness_probe_outlasts_a_freeze() -> None:
    (container,) = stateful_set()["spec"]["template"]["spec"]["containers"]
    probe = container["livenessProbe"]
    assert (probe["failureThreshold"] - 1) * probe["periodSeconds"] > FREEZE_SECONDS


def test_health_check_outlasts_a_freeze() -> None:
    (check,) = of_image("HEALTHCHECK")
    options = {name: int(number) for name, number in re.findall(r"--([a-z-]+)=(\d+)", check)}
    assert (options["retries"] - 1) * options["interval"] > FREEZE_SECONDS
