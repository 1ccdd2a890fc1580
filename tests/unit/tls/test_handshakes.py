"""A crowd of handshakes: those that have begun are finished, and the others wait."""

import asyncio
import ssl
from contextlib import suppress

import pytest

from meteora.tls import Certificates, IncomingTls, Refusal, handshakes
from meteora.tls.layer import MAX_HELLO_BYTES
from tests.fuzz.wire import Wire, turns
from tests.polling import until
from tests.unit.http2.peers import PATIENCE_SECONDS, run
from tests.unit.tls.ends import trusting


class Visitor(Wire):
    """A client that is connected in memory, and speaks only when it is told to."""

    def __init__(self, tls, context, host):
        self.layer, self.host = tls.new_layer(asyncio.Protocol, lambda said, reason: b""), host
        super().__init__(self.layer)
        self._heard, self._said = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._client = context.wrap_bio(self._heard, self._said, server_hostname="localhost")
        self.layer.connection_made(self)

    def get_extra_info(self, name, default=None):
        return (self.host, 1) if name == "peername" else default

    def speak(self):
        self._heard.write(self.written)
        with suppress(ssl.SSLWantReadError):
            self._client.do_handshake()
        self.layer.data_received(self._said.read())
        return self


@pytest.fixture
def tls(authority, monkeypatch):
    monkeypatch.setattr(handshakes, "MAX_HANDSHAKES", 2)
    monkeypatch.setattr(handshakes, "STALLED_SECONDS", 10 * PATIENCE_SECONDS)
    return IncomingTls(Certificates(authority.files("server", asks=False)), service="test")


@pytest.fixture
def visit(tls, authority):
    context = trusting(authority)
    return lambda host="127.0.0.1": Visitor(tls, context, host)


def answered(visitors):
    return [number for number, each in enumerate(visitors) if each.written]


def test_crowd_waits_for_places_and_none_is_cut_off(tls, visit):
    async def story():
        crowd = [visit().speak() for _ in range(6)][::-1]
        for done, each in enumerate(crowd):
            await turns()
            assert answered(crowd) == list(range(min(done + 2, 6)))
            each.speak()
        assert (tls.counters.handshakes, tls.counters.refused) == (6, {})

    run(story())


def test_silent_connections_take_no_place(visit):
    async def story():
        crowd = [visit(), visit(), visit().speak()]
        await turns()
        assert answered(crowd) == [2]

    run(story())


def test_stalled_handshake_yields_to_one_that_waits(tls, visit, monkeypatch):
    monkeypatch.setattr(handshakes, "STALLED_SECONDS", 0.02)

    async def story():
        crowd = [visit().speak() for _ in range(3)][::-1]
        await until(lambda: crowd[2].written)
        assert [each.is_closing() for each in crowd] == [True, False, False]
        assert tls.counters.refused == {Refusal.CROWDED_OUT: 1}

    run(story())


def test_hosts_take_turns_with_their_newest(visit):
    async def story():
        crowd = [*(visit().speak() for _ in range(5)), visit("127.0.0.2").speak()]
        await turns()
        assert answered(crowd) == [4, 5]

    run(story())


def test_client_that_has_left_gets_no_turn(visit):
    async def story():
        crowd = [visit().speak() for _ in range(4)][::-1]
        await turns()
        crowd[2].lose()
        crowd[0].lose()
        await turns()
        assert answered(crowd) == [0, 1, 3]

    run(story())


def test_each_iteration_begins_a_few_handshakes(visit, monkeypatch):
    monkeypatch.setattr(handshakes, "MAX_HANDSHAKES", 100)

    async def story():
        crowd = [visit().speak() for _ in range(3 * handshakes.IN_TURN)]
        for iterations in (1, 2, 3):
            await asyncio.sleep(0)
            assert len(answered(crowd)) == iterations * handshakes.IN_TURN

    run(story())


def test_waiting_client_may_send_only_a_hello(tls, visit):
    async def story():
        visit().speak().layer.data_received(bytes(MAX_HELLO_BYTES))
        assert tls.counters.refused == {Refusal.OTHER: 1}

    run(story())
