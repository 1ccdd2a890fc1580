"""The program's code can't hang or end the blocking client's thread: `parse`, functions of `run`, and logging."""

import logging
import signal
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from traceback import walk_stack

import pytest

from meteora.client import Client, NotApplied
from tests.client.conftest import PATIENT_SECONDS
from tests.client.test_blocking import run_apart
from tests.polling import wait_until


@pytest.fixture
def client(endpoints):
    before = set(threading.enumerate())
    with Client(endpoints, timeout_seconds=PATIENT_SECONDS) as client:
        yield client
    wait_until(lambda: all(each in before or each.name != "meteora worker" for each in threading.enumerate()))


class Gate:
    """Code that blocks until the end of a `with` block."""

    def __init__(self):
        self.reached, self._opened = threading.Event(), threading.Event()

    def __call__(self, *_):
        self.reached.set()
        return self._opened.wait()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self._opened.set()


def test_parse_imports_the_module_that_waits_for_it(endpoints, tmp_path):
    (tmp_path / "importing.py").write_text("""
from __main__ import client
from meteora.client.recipes import settings
settings.TAKE_OVER_SECONDS = 0.1
flags = client.mirror("importing/", parse=lambda **values: __import__("importing") and values)
print(flags.settings)
flags.reach(client.put("importing/a", "1"))
print(flags.settings)
""")
    assert run_apart(f"sys.path.append({str(tmp_path)!r}); import importing", endpoints) == "{}\n{'a': '1'}\n"


def test_logging_reads_a_global_under_its_own_locks(endpoints):
    program = """
import logging.config
flags = client.mirror("logging/", parse=lambda tag="plain": tag)
class Tagged(logging.Formatter):
    def format(self, record):
        return f"{flags.settings} {record.msg}"
logging.basicConfig(level="DEBUG", stream=sys.stdout)
logging.root.handlers[0].setFormatter(Tagged())
logging.config.dictConfig({"version": 1, "filters": {"early": {"()": lambda: logging.info("configuring")}}})
"""
    assert run_apart(program, endpoints) == "plain configuring\n"


def test_parse_runs_once_for_each_change_without_a_read(client):
    seen = []
    with client.mirror("eager/", parse=lambda **values: seen.append(values)):
        client.put("eager/a", "1")
        wait_until(lambda: len(seen) > 1)
    assert seen == [{}, {"a": "1"}]


def test_exit_in_parse_means_invalid_settings(client, caplog):
    with client.mirror("exit/", parse=lambda a="0": sys.exit("odd") if a == "1" else a) as flags:
        client.put("exit/a", "1")
        wait_until(lambda: "SystemExit: odd" in caplog.text)
        flags.reach(client.put("exit/a", "2"))
        assert flags.settings == "2"


def test_read_tries_parse_again_until_it_has_worked(client):
    defaults = {}
    flags = client.mirror("early/", parse=lambda: defaults["size"])
    with pytest.raises(KeyError):
        _ = flags.settings
    defaults["size"] = 5
    assert flags.settings == 5


def test_parse_that_reads_its_own_first_result_raises(client):
    flags = client.mirror("circle/", parse=lambda: flags.settings)
    with pytest.raises(RuntimeError, match="until `parse` returns"):
        _ = flags.settings


def test_blocked_parse_holds_up_no_lock_and_is_logged(client, caplog, monkeypatch):
    monkeypatch.setattr("meteora.client.recipes.mirror_monitor.STALLED_SECONDS", 0.3)
    with Gate() as gate, client.mirror("stuck/", parse=lambda **values: values and gate()) as flags:
        client.put("stuck/a", "1")
        assert gate.reached.wait(PATIENT_SECONDS)
        with client.lock("stuck-lock"):
            wait_until(lambda: flags.settings == {} and "has not returned" in caplog.text)


def test_blocked_log_filter_holds_up_no_lock(client, monkeypatch):
    with Gate() as gate, client.mirror("filter/", parse=lambda: None):
        monkeypatch.setattr(logging.getLogger("meteora.client"), "filters", [gate])
        client.put("filter/unknown", "")
        assert gate.reached.wait(PATIENT_SECONDS)
        with client.lock("filter-lock") as lock:
            lock.check()


def test_function_that_outlasts_its_call_writes_nothing(client):
    shared = client.shared("late/", timeout_seconds=1)
    with Gate() as gate, pytest.raises(NotApplied, match="has not returned"):
        shared.run(lambda state: state.update(late=gate()))

    def next_call_is_done():
        with suppress(NotApplied):
            return shared.run(lambda _: True)

    wait_until(next_call_is_done)
    assert client.get("late/late") is None


def test_interrupt_from_a_function_reaches_only_its_caller(client):
    def interrupt(_):
        raise KeyboardInterrupt

    with client.shared("interrupt/") as shared:
        with pytest.raises(KeyboardInterrupt):
            shared.run(interrupt)
        assert shared.run(dict) == {}


def test_greenlets_run_functions_and_get_settings(endpoints):
    program = """
shared = client.shared("green/", parse=dict)
add = lambda state: state.update(count=state.get("count", 0) + 1)
gevent.joinall([gevent.spawn(lambda: [shared.run(add) for _ in range(5)]) for _ in range(8)], raise_error=True)
print(shared.settings)
"""
    assert run_apart(program, endpoints, first="import gevent.monkey; gevent.monkey.patch_all()") == "{'count': 40}\n"


def test_settings_are_as_new_as_an_entry_that_was_read(client, monkeypatch):
    monkeypatch.setattr("meteora.client.recipes.settings.READ_SECONDS", PATIENT_SECONDS)
    with client.mirror("paired/", parse=lambda **values: time.sleep(0.1) or values) as flags:
        client.put("paired/a", "1")
        wait_until(lambda: "a" in flags)
        assert flags.settings == {"a": "1"}


def test_last_call_of_parse_has_the_newest_values(client, monkeypatch):
    monkeypatch.setattr("meteora.client.recipes.settings.TAKE_OVER_SECONDS", 0.1)
    applied, gate = [], Gate()

    def apply(level="info"):
        if level == "debug":
            gate()
        applied.append(level)

    with client.mirror("overtaken/", parse=apply) as flags:
        with gate:
            client.put("overtaken/level", "debug")
            assert gate.reached.wait(PATIENT_SECONDS)
            flags.reach(client.put("overtaken/level", "error"))
        wait_until(lambda: "debug" in applied and applied[-1] == "error")


def test_change_waits_for_the_first_call_of_parse(client, monkeypatch):
    monkeypatch.setattr("meteora.client.recipes.settings.TAKE_OVER_SECONDS", PATIENT_SECONDS)
    applied = []

    def apply(level="info"):
        if level == "info":
            client.put("first/level", "error")
            time.sleep(0.2)  # A first call is slow if it imports.
        applied.append(level)

    flags = client.mirror("first/", parse=apply)
    flags.reach(None)
    assert applied == ["info", "error"]


def test_crowd_shares_one_slow_call_of_parse(client):
    calls = []
    flags = client.mirror("crowd/", parse=lambda: calls.append(time.sleep(1.2)))
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda _: flags.settings, range(8)))
    assert len(calls) == 1


def test_hub_of_gevent_reads_settings_during_parse(endpoints):
    program = """
from meteora.client.recipes import settings
settings.READ_SECONDS = 60
flags = client.mirror("hub/", parse=lambda **values: values and gevent.sleep(60))
revision = len(flags) or client.put("hub/a", "1")
while flags.revision < revision:
    gevent.sleep(0.01)
gevent.get_hub().loop.run_callback(lambda: print(flags.settings))
gevent.sleep(0)
"""
    assert run_apart(program, endpoints, first="import gevent.monkey; gevent.monkey.patch_all()") == "{}\n"


def test_time_limit_in_a_child_is_no_error_of_parse(endpoints):
    program = """
import signal
def time_is_up(*_):
    raise TimeoutError
def parse(a="old"):
    if a == "new" and os.getpid() != parent:
        os.kill(os.getpid(), signal.SIGALRM)
    return a
signal.signal(signal.SIGALRM, time_is_up)
parent, flags = os.getpid(), client.mirror("limit/", parse=parse)
len(flags)
if os.fork() == 0:
    client.put("limit/a", "new")
    try:
        len(flags)
    except TimeoutError:
        print("limit")
    flags.reach(None)
    print(flags.settings, flush=True)
    os._exit(0)
os.wait()
"""
    assert run_apart(program, endpoints) == "limit\nnew\n"


def test_read_does_not_wait_for_an_interrupted_parse(endpoints):
    program = """
from meteora.client.recipes import settings
settings.TAKE_OVER_SECONDS = 600
flags = client.mirror("interrupted/", parse=lambda: sys.exit("no flags"))
for _ in range(2):
    try:
        flags.settings
    except SystemExit as error:
        print(error)
"""
    assert run_apart(program, endpoints) == "no flags\n" * 2


def test_condition_of_until_reads_settings_of_its_state(client):
    with client.mirror("ready/", parse=lambda **values: time.sleep(0.5) or values) as flags:
        client.put("ready/a", "1")
        wait_until(lambda: "a" in flags)
        flags.until(lambda _: flags.settings, PATIENT_SECONDS)


def test_time_limit_of_a_handler_is_no_end_of_states(client):
    has_raised = threading.Event()

    def end_time(_, frame):
        if not has_raised.is_set() and any(each.f_code.co_name == "result" for each, _ in walk_stack(frame)):
            has_raised.set()
            raise TimeoutError("time limit")

    def signal_until_raised():
        while not has_raised.wait(0.01):
            signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)

    before = signal.signal(signal.SIGUSR1, end_time)
    try:
        with client.mirror("time-limit/") as mirror, ThreadPoolExecutor(1) as other:
            states = mirror.states()
            next(states)
            other.submit(signal_until_raised)
            with pytest.raises(TimeoutError, match="time limit"):
                next(states, None)
    finally:
        signal.signal(signal.SIGUSR1, before)
