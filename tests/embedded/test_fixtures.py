"""The fixtures, in runs of pytest as a program's own tests make them."""

import os
import shutil
import subprocess
import sys

import pytest

from meteora.client import TlsConfig
from meteora.embedded.cluster import Cluster, Member
from tests.house.source import ROOT

TESTS = """
import time, meteora

def test_leaves_keys_and_a_lease(meteora_client):
    global flags
    flags = meteora.Client.from_env(timeout_seconds=60).mirror("", parse=lambda **values: time.sleep(0.2) or values)
    with meteora.Client.from_env(timeout_seconds=60) as other:
        other.put("key", "value")
    assert meteora_client.get("key") == b"value"
    flags.reach(None)
    global lease
    lease = meteora_client.lease(ttl_seconds=600)
    lease.__enter__()

def test_enables_auth(meteora_client):
    assert flags.settings == {}
    assert (len(meteora_client.entries("")), meteora_client.leases()) == (0, ())
    flags.reach(meteora_client.put("key", "of a node that is replaced"))
    meteora_client.add_user("root", "password")
    meteora_client.grant_role("root", "root")
    meteora_client.enable_users()

def test_finds_no_users(meteora_client):
    assert flags.settings == {}
    assert meteora_client.users() == ()

def test_fails(meteora_cluster):
    leader = meteora_cluster.leader()
    leader.isolate()
    with meteora.Client.from_env(timeout_seconds=60) as client:
        client.put("a", "1")
    meteora_cluster.heal()
    raise ZeroDivisionError
"""


def test_each_test_begins_empty_and_a_failure_shows_logs(tmp_path):
    (tmp_path / "test_program.py").write_text(TESTS)
    (tmp_path / "temporary").mkdir()
    environment = {**os.environ, "METEORA_CACERT": "of-production.pem", "TMPDIR": str(tmp_path / "temporary")}
    command = [sys.executable, "-m", "pytest", "-p", "meteora.pytest_plugin"]
    run = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
    assert "1 failed, 3 passed" in run.stdout, run.stdout
    assert "FAILED test_program.py::test_fails - ZeroDivisionError" in run.stdout
    assert all(f"node {number} server: serving" in run.stdout for number in (1, 2, 3))
    assert list((tmp_path / "temporary").iterdir()) == []


SESSION_TESTS = """
import asyncio, functools, os, meteora, pytest

@functools.cache
def store():
    return meteora.Client.from_env(timeout_seconds=60)

@pytest.fixture(scope="session")
def application(meteora_endpoint, meteora_session_client):
    assert os.environ["METEORA_ENDPOINTS"] == meteora_endpoint
    meteora_session_client.put("seed", "1")
    return store()

def test_session_fixtures_keep_keys(application):
    assert application.get("seed") == b"1"

revisions = []

@pytest.mark.parametrize("number", range(3))
def test_one_node_serves_all(meteora_client, application, number):
    assert meteora_client.entries("") == []
    revisions.append(application.put("a", "1"))
    assert revisions == sorted(set(revisions))

def test_asyncio_client_finds_an_empty_store(meteora_async_client):
    assert asyncio.run(meteora_async_client.entries("")) == []

def test_forces_another_node(meteora_client):
    meteora_client.add_user("ann", "password")

def test_endpoint_has_stayed(meteora_client, meteora_session_client, application):
    assert meteora_client.users() == ()
    application.put("b", "2")
    assert meteora_client.get("b") == meteora_session_client.get("b") == b"2"
"""


def test_clients_of_a_session_outlast_the_tests(tmp_path):
    (tmp_path / "test_program.py").write_text(SESSION_TESTS)
    command = [sys.executable, "-m", "pytest", "-p", "meteora.pytest_plugin"]
    run = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert " 7 passed" in run.stdout, run.stdout


def test_pytest_does_not_warn_after_an_import(tmp_path):
    (tmp_path / "test_other.py").write_text("def test_nothing():\n    pass\n")
    # For an installed wheel, pytest marks the whole package.
    (tmp_path / "conftest.py").write_text("import pytest\npytest.register_assert_rewrite('meteora')\n")
    source = "import sys, meteora.pytest_plugin, pytest; sys.exit(pytest.main(['-W', 'error']))"
    run = subprocess.run([sys.executable, "-c", source], cwd=tmp_path, capture_output=True, text=True, check=False)
    assert run.returncode == 0, run.stdout + run.stderr


def test_example_passes_its_own_tests(tmp_path):
    example = shutil.copytree(ROOT / "examples" / "bank", tmp_path / "bank")
    command = [sys.executable, "-m", "pytest", "-p", "meteora.pytest_plugin", "-W", "error"]
    run = subprocess.run(command, cwd=example, capture_output=True, text=True, check=False)
    assert run.returncode == 0, run.stdout


def test_plugin_loads_nothing_until_a_fixture_is_used():
    source = "import sys, meteora.pytest_plugin; print([name for name in sys.modules if name.startswith('meteora.')])"
    loaded = subprocess.check_output([sys.executable, "-c", source], text=True)
    assert loaded == "['meteora.installation', 'meteora.pytest_plugin']\n"


def test_cluster_finds_its_leader_with_tls_and_auth(no_leaks):
    with Cluster(1, auto_tls=True) as cluster:
        certificate = cluster.members[0].log_file.parents[1] / "auto-tls" / "kv-cert.pem"
        client = cluster.client(tls=TlsConfig(ca_file=certificate))
        client.add_user("root", "password")
        client.grant_role("root", "root")
        client.enable_users()
        assert cluster.leader().id == 1


def test_cluster_serves_through_each_fault(no_leaks):
    with Cluster() as cluster:
        client = cluster.client()
        faults = [
            (Member.isolate, lambda _: cluster.heal()),
            (Member.pause, Member.resume),
            (Member.kill, Member.start),
            (Member.kill, lambda _: None),
        ]
        # Only a fault that works causes an election. Only a repair that works leaves a majority for the next round.
        for fault, repair in faults:
            old = cluster.leader()
            fault(old)
            assert cluster.leader() is not old
            assert len(cluster.followers()) == 1
            client.put("key", fault.__name__)
            repair(old)
        cluster.leader().pause()
        with pytest.raises(TimeoutError, match="1 of 3 nodes are available"):
            cluster.leader()
