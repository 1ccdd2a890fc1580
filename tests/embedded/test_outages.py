"""Settings are current, or say that they are not: through outages, forks, and event loops that rest or end."""

import asyncio
import gc
import time
import weakref

import pytest

from meteora.embedded.cluster import Cluster
from tests.client.conftest import PATIENT_SECONDS
from tests.client.test_blocking import run_apart
from tests.polling import wait_until

OUTAGE = ["mirrors are not current", "mirrors are current again"]
REST_SECONDS = 0.6


@pytest.fixture(scope="module")
def cluster():
    with Cluster(1) as cluster:
        yield cluster


@pytest.fixture
def client(cluster):
    with cluster.client(timeout_seconds=PATIENT_SECONDS) as client:
        yield client


def events(caplog):
    return [record.msg.name for record in caplog.records if record.name == "meteora.client"]


async def mirror_of(flags):
    return await flags


async def read(flags):
    return (await flags).settings


def test_outage_and_its_end_are_logged_once(cluster, client, caplog):
    with client.mirror("logged/a/"), client.shared("logged/b/"):
        cluster.members[0].kill()
        wait_until(lambda: events(caplog), "the outage is logged", PATIENT_SECONDS)
        cluster.members[0].start()
        wait_until(lambda: OUTAGE[1] in events(caplog), "its end is logged", PATIENT_SECONDS)
    assert events(caplog) == OUTAGE


@pytest.mark.parametrize("kind", ["mirror", "shared"])
def test_global_catches_up_after_its_loop_has_rested(cluster, client, kind):
    flags = getattr(cluster.async_client(timeout_seconds=PATIENT_SECONDS), kind)(f"rest/{kind}/", parse=dict)
    with asyncio.Runner() as runner:
        runner.run(read(flags))
        client.put(f"rest/{kind}/a", "1")
        time.sleep(REST_SECONDS)
        assert "a" in runner.run(read(flags))


def test_read_beside_a_resting_loop_is_logged_once(cluster, caplog, monkeypatch):
    async def opened():
        return await cluster.async_client(timeout_seconds=PATIENT_SECONDS).mirror("kept/", parse=dict)

    monkeypatch.setattr("meteora.client.recipes.mirror_monitor.STALLED_SECONDS", 0.0)
    with asyncio.Runner() as runner:
        flags = runner.run(opened())
        assert [flags.settings, flags.settings] == [{}, {}]
    assert events(caplog) == ["settings may be stale"]


def test_global_keeps_no_mirrors_of_earlier_loops(cluster):
    flags = cluster.async_client(timeout_seconds=PATIENT_SECONDS).mirror("loops/")

    async def opened():
        return weakref.ref(await flags)

    mirrors = [asyncio.run(opened()) for _ in range(4)]
    gc.collect()
    assert [each() is None for each in mirrors] == [True, True, True, False]


def test_new_loops_have_the_last_settings_in_an_outage(cluster, client, caplog):
    client.put("ended/a", "1")
    other = cluster.async_client(timeout_seconds=PATIENT_SECONDS)
    flags = other.mirror("ended/", parse=dict)
    asyncio.run(read(flags))
    cluster.members[0].kill()
    other._calls.timeout_seconds = 0.2
    during = [asyncio.run(read(flags)) for _ in range(2)]
    other._calls.timeout_seconds = PATIENT_SECONDS
    cluster.members[0].start()
    client.put("ended/a", "2")
    wait_until(lambda: asyncio.run(read(flags)) == {"a": "2"}, "a loop has the change", PATIENT_SECONDS)
    assert (during, events(caplog)) == ([{"a": "1"}] * 2, OUTAGE)


def test_loop_with_an_older_state_leaves_others_settings(cluster, client):
    other = cluster.async_client(timeout_seconds=PATIENT_SECONDS)
    flags = other.mirror("beside/", parse=dict)
    with asyncio.Runner() as lasting:
        mirror = lasting.run(mirror_of(flags))
        asyncio.run(read(flags))
        lasting.run(mirror.reach(client.put("beside/a", "1")))
        cluster.members[0].kill()
        other._calls.timeout_seconds = 0.2
        asyncio.run(read(flags))
        other._calls.timeout_seconds = PATIENT_SECONDS
        cluster.members[0].start()
        assert lasting.run(read(flags)) == {"a": "1"}


def test_new_loop_has_the_last_valid_settings_of_any_loop(cluster, client):
    flags = cluster.async_client(timeout_seconds=PATIENT_SECONDS).mirror("valid/", parse=lambda a="1": int(a))
    with asyncio.Runner() as lasting:
        mirror = lasting.run(mirror_of(flags))
        asyncio.run(read(flags))
        for value in "2", "invalid":
            lasting.run(mirror.reach(client.put("valid/a", value)))
        assert asyncio.run(read(flags)) == 2


def test_new_loop_has_the_last_valid_settings_if_an_error_returns(cluster, client):
    flags = cluster.async_client(timeout_seconds=PATIENT_SECONDS).mirror("again/", parse=lambda a="1": int(a))
    with asyncio.Runner() as lasting:
        mirror = lasting.run(mirror_of(flags))
        lasting.run(mirror.reach(client.put("again/a", "invalid")))
        asyncio.run(read(flags))
        for value in "2", "invalid":
            lasting.run(mirror.reach(client.put("again/a", value)))
        assert asyncio.run(read(flags)) == 2


def test_new_loop_has_the_last_valid_settings_after_a_rollback(cluster, client):
    flags = cluster.async_client(timeout_seconds=PATIENT_SECONDS).mirror("back/", parse=lambda a="0": int(a))
    client.put("back/a", "1")
    with asyncio.Runner() as lasting:
        mirror = lasting.run(mirror_of(flags))
        asyncio.run(read(flags))
        lasting.run(mirror.reach(client.put("back/a", "2")))
        for value in "1", "invalid":
            client.put("back/a", value)
            assert asyncio.run(read(flags)) == 1


def test_invalid_settings_are_logged_once_for_all_loops(cluster, client, caplog):
    flags = cluster.async_client(timeout_seconds=PATIENT_SECONDS).mirror("once/", parse=lambda a="1": int(a))
    asyncio.run(read(flags))
    client.put("once/a", "invalid")
    assert [asyncio.run(read(flags)) for _ in range(3)] == [1, 1, 1]
    assert caplog.text.count("settings are invalid") == 1


def test_child_has_the_last_settings_until_an_outage_ends(cluster):
    program = f"""
import logging, signal
logging.disable()
node = {cluster.members[0]._child.process.pid}
client.put("child/a", "1")
flags, shared = client.mirror("child/", parse=dict), client.shared("child/")
len(flags), len(shared)
os.kill(node, signal.SIGSTOP)
if os.fork() == 0:
    client._calls.timeout_seconds = 0.5
    print(flags.settings, dict(shared), flags.age_seconds > 0.3)
    os.kill(node, signal.SIGCONT)
    shared.run(lambda state: state.update(a=state["a"] + 1))
    flags.until(lambda state: state["a"].text == "2")
    print(flags.settings, flush=True)
    os._exit(0)
os.wait()
os.kill(node, signal.SIGCONT)
"""
    assert run_apart(program, cluster.endpoints[0]) == "{'a': '1'} {'a': 1} True\n{'a': '2'}\n"
