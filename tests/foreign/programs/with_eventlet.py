"""Green threads of eventlet that share a client. Two of them may wait for its socket at once."""

import subprocess
import sys

import pytest

from tests.foreign.programs.installed import ENVIRONMENT

PROGRAM = """
import eventlet
eventlet.monkey_patch()
from resource import RLIMIT_NOFILE, setrlimit
from meteora.client import Client
compute = eventlet.patcher.original("time").sleep

def work(number):
    {}

with Client.from_env(timeout_seconds=60) as client:
    list(eventlet.GreenPool(16).imap(work, range({})))
"""

WORK = {
    "large values": ("client.put('large', bytes(1_000_000))", 48),
    "busy threads": ("client.put('small', ''); compute(0 if number % 23 else 0.3)", 500),
    "no descriptors": ("client.put('small', ''); setrlimit(RLIMIT_NOFILE, (3, 3)); client.put('small', '')", 1),
}


@pytest.mark.parametrize("work", WORK)
def test_all_requests_succeed(cluster, work):
    command, environment = [sys.executable, "-c", PROGRAM.format(*WORK[work])], ENVIRONMENT | cluster.variables
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stderr
