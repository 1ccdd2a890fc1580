"""Every example, run as it is but for the address of the cluster."""

import os
import signal
import subprocess
import sys
import time
from contextlib import ExitStack, suppress

import pytest

from meteora.client import Client
from tests.client.conftest import PATIENT_SECONDS
from tests.house.source import ROOT
from tests.polling import wait_until

EXAMPLES = ROOT / "examples"
ADDRESS = '"127.0.0.1:5000"'


class Example:
    """A process that runs an example."""

    def __init__(self, name, folder, endpoints):
        source = (EXAMPLES / name).read_text()
        assert source.count(ADDRESS) == 1
        script = folder / name
        script.write_text(source.replace(ADDRESS, repr(endpoints)))
        command = [sys.executable, "-W", "error", script]
        self.process = subprocess.Popen(
            command, cwd=folder, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
        )

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.communicate()

    def next_line(self):
        return self.process.stdout.readline().rstrip()

    def until_line(self, wanted):
        """Read on until a line; fail if the example ends before."""
        while (line := self.next_line()) != wanted:
            assert self.process.poll() is None, line

    def output(self):
        """Return all that it prints until it has ended well."""
        output, _ = self.process.communicate(timeout=PATIENT_SECONDS)
        assert self.process.returncode == 0, output
        return output.splitlines()

    def stop(self):
        self.process.send_signal(signal.SIGTERM)
        return self.process.wait(PATIENT_SECONDS)


@pytest.fixture
def run_example(tmp_path, endpoints):
    """A function that starts an example."""
    with ExitStack() as running:
        yield lambda name: running.enter_context(Example(name, tmp_path, endpoints))


@pytest.fixture
def client(endpoints):
    with Client(endpoints, timeout_seconds=PATIENT_SECONDS) as client:
        yield client


def test_each_example_has_a_test():
    assert [each.name for each in EXAMPLES.glob("*.py") if f"test_{each.stem}" not in globals()] == []


def test_counter(run_example):
    visits = [run_example("counter.py") for _ in range(2)]
    assert sorted(line for each in visits for line in each.output()) == ["This is visit 1.", "This is visit 2."]


def test_lock(run_example, tmp_path):
    writers = [run_example("lock.py") for _ in range(2)]
    assert [each.output() for each in writers] == [[], []]
    lines = [line.split(" by ") for line in (tmp_path / "report.txt").read_text().splitlines()]
    assert [page for page, _ in lines] == ["page 1", "page 2", "page 3"] * 2
    assert [len({writer for _, writer in lines[start : start + 3]}) for start in (0, 3)] == [1, 1]


@pytest.fixture(params=[signal.SIGTERM, signal.SIGINT], ids=["SIGTERM", "SIGINT"])
def stopping_work(request, run_example, tmp_path):
    """`long_work.py` after a signal, and a pipe that its thread reads until the test closes it."""
    logs = tmp_path / "logs"
    logs.mkdir()
    os.mkfifo(logs / "1.log")
    (logs / "2.log").touch()
    worker = run_example("long_work.py")

    def open_when_read(path, flags):
        while worker.process.poll() is None:
            with suppress(OSError):  # No reader yet. A blocking open would hang if the example failed.
                return os.open(path, flags | os.O_NONBLOCK)
            time.sleep(0.01)
        pytest.fail(worker.process.stdout.read())

    with open(logs / "1.log", "wb", opener=open_when_read) as pipe:
        worker.process.send_signal(request.param)
        assert worker.next_line() == "Stopping."
        yield worker, pipe


def test_long_work(stopping_work, client, tmp_path):
    worker, pipe = stopping_work
    assert client.leader("locks/logs")
    pipe.close()
    assert worker.output() == []
    assert [each.name for each in tmp_path.glob("logs/*.gz")] == ["1.gz"]


@pytest.mark.long
def test_long_work_reports_an_error_after_a_signal(stopping_work, tmp_path):
    worker, pipe = stopping_work
    (tmp_path / "logs/1.gz").mkdir()
    pipe.close()
    output, _ = worker.process.communicate(timeout=PATIENT_SECONDS)
    assert (worker.process.returncode, "IsADirectoryError" in output) == (1, True), output


def test_leader_election(run_example, client):
    processes = {str(each.process.pid): each for each in (run_example("leader_election.py") for _ in range(2))}
    wait_until(lambda: client.leader("scheduler"))
    first = processes.pop(client.leader("scheduler").text)
    assert first.next_line() == f"Process {first.process.pid} leads."
    assert first.stop() == 0
    ((pid, second),) = processes.items()
    assert second.next_line() == f"Process {pid} leads."


def test_live_settings(run_example, client):
    settings = run_example("live_settings.py")
    assert settings.next_line() == "(no greeting yet)"
    client.put("settings/greeting", "Hello")
    assert settings.next_line() == "Hello"


def test_job_queue(run_example, client):
    worker = run_example("job_queue.py")
    jobs = {f"jobs/{number}": f"job {number}" for number in range(5)}
    for key, value in jobs.items():
        client.put(key, value)
    wait_until(lambda: len(client.entries("results/")) == len(jobs))
    assert {each.key: each.text for each in client.entries("results/")} == {
        f"results/{key}": value.upper() for key, value in jobs.items()
    }
    assert worker.process.poll() is None


def test_service_registry(run_example):
    services = [run_example("service_registry.py") for _ in range(2)]
    both = "alive: " + " ".join(sorted(str(each.process.pid) for each in services))
    for each in services:
        each.until_line(both)


def test_rate_limit(run_example, client):
    assert run_example("rate_limit.py").output() == ["allowed"]
    # Of this minute and the next one, because it may end now.
    client.update("limits/mail", lambda old: old.replace(b", 1]", b", 10]"))
    before = client.get("limits/mail")
    (answer,) = run_example("rate_limit.py").output()
    assert answer == "Try again in a minute." or client.get("limits/mail") != before


def test_barrier(run_example, client):
    ready = [run_example("barrier.py") for _ in range(2)]
    wait_until(lambda: len(client.entries("barrier/")) == 2)
    assert [each.process.poll() for each in ready] == [None, None]
    ready.append(run_example("barrier.py"))
    assert [each.output() for each in ready] == [["All are ready."]] * 3


def test_transfer(run_example):
    examples = [run_example("transfer.py") for _ in range(2)]
    lines = sorted(line for each in examples for line in each.output())
    assert lines == ["Ann has 90, and all have 100.", "Ann has 95, and all have 100."]
