"""Workers of release 0.5.0 and of this one, which share the claims, pauses and attempts of a queue."""

import os
import subprocess
import sys

import pytest

from meteora import Node
from tests.cluster.earlier_release import RELEASE_0_5_0, unpacked

PATIENT_SECONDS = 60

FAILING_WORKER = f"""
import sys
from contextlib import suppress
from meteora import Client

with Client(sys.argv[1], timeout_seconds={PATIENT_SECONDS}) as client, suppress(ZeroDivisionError):
    with client.take(sys.argv[2], wait_seconds={PATIENT_SECONDS}, max_attempts=2) as job:
        print(job.item.text, end="")
        raise ZeroDivisionError
"""


@pytest.fixture(scope="module")
def node():
    with Node() as node:
        yield node


@pytest.fixture(scope="module")
def client(node):
    return node.client(timeout_seconds=PATIENT_SECONDS)


@pytest.fixture(scope="module")
def fail(node, tmp_path_factory):
    """A function that lets a worker of a release fail at one job, and returns the job's value."""
    paths = {"earlier": str(unpacked(tmp_path_factory.mktemp("earlier"), RELEASE_0_5_0)), "this": ""}

    def fail(release, prefix):
        command = [sys.executable, "-c", FAILING_WORKER, node.endpoint, prefix]
        return subprocess.check_output(command, env=os.environ | {"PYTHONPATH": paths[release]}, text=True)

    return fail


@pytest.mark.parametrize("releases", [("earlier", "this"), ("this", "earlier")])
def test_attempts_of_both_releases_add_up(client, fail, releases):
    prefix = f"{releases[0]}/"
    client.enqueue(prefix, "poison")
    assert [fail(each, prefix) for each in releases] == ["poison"] * 2
    assert [each.text for each in client.entries(f"{prefix}.claims/#failed/")] == ["poison"]


def test_earlier_worker_skips_a_claimed_job(client, fail):
    for value in ("claimed", "free"):
        client.enqueue("claimed/", value)
    with client.take("claimed/", ttl_seconds=PATIENT_SECONDS):
        assert fail("earlier", "claimed/") == "free"


def test_corrected_job_sheds_an_earlier_workers_pause_and_count(client, fail):
    client.put("corrected/1", "broken")
    fail("earlier", "corrected/")
    client.put("corrected/1", "corrected")
    with client.take("corrected/", wait_seconds=0, max_attempts=1) as job:
        assert job.item.text == "corrected"
