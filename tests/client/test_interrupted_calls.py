"""A program that interrupts a blocking call by a time limit of its own, which is shorter than an attempt."""

import signal
import socket
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from meteora.client import Client
from tests.client.conftest import PATIENT_SECONDS

CALLS = {"get": lambda client: client.get("key"), "lock": lambda client: client.lock("lock").acquire()}


class TimeLimit(BaseException):
    """No `Exception`, as gevent's."""


@pytest.fixture
def interrupt():
    def handle(*_):
        raise TimeLimit

    before = signal.signal(signal.SIGUSR1, handle)
    yield lambda: signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)
    signal.signal(signal.SIGUSR1, before)


@pytest.mark.long
@pytest.mark.parametrize("name", CALLS)
def test_client_leaves_a_silent_node_after_an_interrupted_call(name, interrupt):
    def interrupt_when_asked():
        connection, _ = silent.accept()
        connection.recv(1)
        interrupt()
        return connection

    with (
        socket.create_server(("127.0.0.1", 0)) as silent,
        socket.create_server(("127.0.0.1", 0)) as other,
        Client([f"127.0.0.1:{each.getsockname()[1]}" for each in (silent, other)]) as client,
        ThreadPoolExecutor() as threads,
    ):
        asked = threads.submit(interrupt_when_asked)
        with pytest.raises(TimeLimit):
            CALLS[name](client)
        other.settimeout(PATIENT_SECONDS)
        with asked.result():
            other.accept()[0].close()
