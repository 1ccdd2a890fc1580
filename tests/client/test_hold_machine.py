"""The search of `hold_machine` on this client, and on that of 0.5.0. HOLD_SEED and HOLD_EXAMPLES search further."""

import os
import re
import subprocess
import sys

import pytest

from tests.client import hold_machine
from tests.cluster.earlier_release import RELEASE_0_5_0, unpacked

SEED = int(os.environ.get("HOLD_SEED", "1"))
EXAMPLES = int(os.environ.get("HOLD_EXAMPLES", "10"))

pytestmark = pytest.mark.parametrize("machine", [hold_machine.Threads, hold_machine.Tasks])


@pytest.fixture(scope="module")
def earlier(tmp_path_factory):
    return unpacked(tmp_path_factory.mktemp("earlier"), RELEASE_0_5_0)


def test_each_hold_belongs_to_its_acquisition(endpoints, machine):
    hold_machine.search(endpoints, machine, SEED, EXAMPLES)


@pytest.mark.long
def test_holds_are_the_same_with_a_name_from_an_enum(endpoints, machine):
    class WithEnum(machine):
        spell = staticmethod(hold_machine.as_member)

    hold_machine.search(endpoints, WithEnum, SEED, max(EXAMPLES // 3, 1))


def test_search_finds_the_broken_holds_of_0_5_0(endpoints, earlier, machine, monkeypatch):
    monkeypatch.setenv("PYTHONPATH", str(earlier), prepend=os.pathsep)
    command = [sys.executable, "-P", hold_machine.__file__, endpoints, machine.__name__, str(SEED), "200"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=200, check=False)
    found = re.search(r"AssertionError: broken hold.*", done.stderr)
    assert found, done.stderr
    sys.stdout.write(found[0] + "\n")
