import asyncio
import os
import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest

from meteora.server.process.service_manager import ALIVE, READY, STOPPING, ServiceManager


@pytest.fixture
def listening(tmp_path: Path) -> Iterator[socket.socket]:
    """A socket as systemd's, at `tmp_path / "notify"`."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener:
        listener.bind(str(tmp_path / "notify"))
        listener.settimeout(10)
        yield listener


OTHER = b"STATUS=another unit"


@contextmanager
def fill(listener: socket.socket) -> Iterator[None]:
    """Leave no room in the queue of the listener: each sender may put a few there."""
    with ExitStack() as senders, suppress(BlockingIOError):
        while True:
            sender = senders.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM))
            sender.setblocking(False)
            sender.sendto(OTHER, listener.getsockname())
    yield


def test_a_state_reaches_who_listens(listening: socket.socket) -> None:
    ServiceManager({"NOTIFY_SOCKET": listening.getsockname()}).notify(READY)
    assert listening.recv(100) == b"READY=1"


def test_an_at_sign_stands_for_the_abstract_name_space() -> None:
    name = f"meteora-test-{os.getpid()}"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener:
        listener.bind(f"\0{name}")
        listener.settimeout(10)
        ServiceManager({"NOTIFY_SOCKET": f"@{name}"}).notify(READY)
        assert listener.recv(100) == b"READY=1"


@pytest.mark.parametrize("environment", [{}, {"NOTIFY_SOCKET": ""}, {"NOTIFY_SOCKET": "/nowhere/notify"}])
def test_where_nobody_listens_nothing_happens(environment: dict[str, str], no_leaks: None) -> None:
    ServiceManager(environment).notify(READY)


def test_busy_manager_is_told_in_order_once_it_listens(listening: socket.socket, no_leaks: None) -> None:
    with fill(listening):
        manager = ServiceManager({"NOTIFY_SOCKET": listening.getsockname()})
        for _ in range(1_000):
            manager.notify(READY)
        manager.notify(STOPPING)
        told = [state for state in iter(lambda: listening.recv(100), STOPPING.encode()) if state != OTHER]
    assert told == [READY.encode()]


def test_manager_that_never_listens_does_not_block(listening: socket.socket) -> None:
    with fill(listening):
        manager = ServiceManager({"NOTIFY_SOCKET": listening.getsockname()})
        manager.notify(READY)
        manager.finish()
        listening.setblocking(False)
        assert listening.recv(100) == OTHER


async def pings(environment: dict[str, str]) -> None:
    with suppress(TimeoutError):
        await asyncio.wait_for(ServiceManager(environment).ping_watchdog(), 0.5)


def test_a_watchdog_is_told_again_and_again(listening: socket.socket) -> None:
    asyncio.run(
        pings({"NOTIFY_SOCKET": listening.getsockname(), "WATCHDOG_USEC": "3000", "WATCHDOG_PID": str(os.getpid())})
    )
    assert [listening.recv(100) for _ in range(3)] == [ALIVE.encode()] * 3


@pytest.mark.parametrize("variables", [{}, {"WATCHDOG_USEC": "3000", "WATCHDOG_PID": "1"}, {"WATCHDOG_USEC": "0"}])
def test_without_a_watchdog_of_its_own_nobody_is_told(variables: dict[str, str], listening: socket.socket) -> None:
    asyncio.run(ServiceManager({"NOTIFY_SOCKET": listening.getsockname(), **variables}).ping_watchdog())
    listening.setblocking(False)
    with pytest.raises(BlockingIOError):
        listening.recv(100)
