"""The blocking client when signal handlers interrupt it: they raise, use the same client, or take long.

Python runs handlers in the main thread, where a function begins or one of C's ends. A profile function is called at the
same points, so a test can interrupt at each of them.
"""

import signal
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from itertools import count
from queue import SimpleQueue
from traceback import walk_stack
from types import FrameType

import pytest

from meteora.client import Client
from meteora.client.core.request_ids import RequestIds
from meteora.errors import RequestError
from tests.unit.client.interruptions import Interrupted, fail, interrupt
from tests.unit.client.remote import Remote, remotes

PATIENCE_SECONDS = 10.0


@pytest.fixture
def node() -> Iterator[Remote]:
    with remotes(1) as (node,):
        yield node


@pytest.fixture
def client(node: Remote) -> Iterator[Client]:
    with Client(node.endpoint, timeout_seconds=PATIENCE_SECONDS) as client:
        client.put("key", "value")
        yield client


def test_client_goes_on_after_a_handler_raised_at_any_point(client: Client) -> None:
    point, is_interrupted = 1, True
    with ThreadPoolExecutor(1) as other:
        while is_interrupted:
            try:
                is_interrupted = interrupt(lambda: client.put("key", "v" * 1000), fail, point)
            except Interrupted:
                client.put("key", str(point))
                assert other.submit(client.get, "key").result() == str(point).encode()
            point += 7
    assert point > 200


@pytest.mark.parametrize("kind", [Exception, TimeoutError])
def test_time_limit_of_a_handler_reaches_the_program(client: Client, kind: type[Exception]) -> None:
    def end_time() -> None:
        raise kind("time limit")

    for point in count(1):
        client.get("key")
        try:
            is_lost = interrupt(lambda: client.get("key"), end_time, point)
        except kind as error:
            is_lost = str(error) != "time limit"
        else:
            if not is_lost:
                break
        assert not is_lost, point
    assert point > 100


def test_handler_uses_the_client_that_it_interrupts_at_any_point(client: Client) -> None:
    points = count(1, 7)
    while interrupt(lambda: client.put("key", "value"), lambda: client.put("other", "value"), next(points)):
        assert client.get("other") == b"value"
        client.delete("other")
    assert next(points) > 200


def test_handler_closes_the_client_that_it_interrupts_at_any_point(node: Remote) -> None:
    points = count(1, 7)
    is_interrupted = True
    while is_interrupted:
        with Client(node.endpoint, timeout_seconds=PATIENCE_SECONDS) as client:
            client.get("key")
            # Its answer may have come by then.
            with suppress(RequestError):
                is_interrupted = interrupt(partial(client.get, "key"), client.close, next(points))
            if is_interrupted:
                with pytest.raises(RequestError, match="this client is closed"):
                    client.get("key")
    assert next(points) > 200


def test_write_in_a_handler_has_an_id_of_its_own() -> None:
    ids, point = RequestIds(), 1
    with ids.issue() as first:
        lowest = first(False).sequence
        names = []

        def write() -> None:
            with ids.issue() as name:
                names.append(name(False))

        while interrupt(write, write, point):
            point += 1
    assert len({name.sequence for name in names}) == len(names)
    assert {name.first_outstanding for name in names} == {lowest}
    assert point > 10


def during_a_get(node: Remote, client: Client, handler: Callable[[], object]) -> None:
    """Call `handler` as a signal handler while this thread waits for an answer, which comes after it."""
    is_waiting: SimpleQueue[bool] = SimpleQueue()
    is_handled = threading.Event()

    def hold(_: object) -> None:
        is_at_work = True
        while is_at_work:
            signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)
            is_at_work = not is_waiting.get()
        is_handled.wait(PATIENCE_SECONDS)

    def handle(_: int, frame: FrameType | None) -> None:
        names = {each.f_code.co_name for each, _ in walk_stack(frame)}
        is_waiting.put("wait" in names)
        if "wait" in names:
            handler()
            is_handled.set()

    before = signal.signal(signal.SIGUSR1, handle)
    try:
        node.script.append(hold)
        assert client.get("key") == b"value"
    finally:
        signal.signal(signal.SIGUSR1, before)
    assert is_handled.is_set()


def test_handler_uses_the_client_that_waits(node: Remote, client: Client) -> None:
    during_a_get(node, client, lambda: client.put("other", "value"))
    assert node.store[b"other"] == b"value"


def test_other_threads_are_served_while_a_handler_holds_the_reader(node: Remote, client: Client) -> None:
    with ThreadPoolExecutor(1) as other:
        during_a_get(node, client, lambda: other.submit(client.put, "other", "value").result())
    assert node.store[b"other"] == b"value"
