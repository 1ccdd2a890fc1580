"""The requests of other connections that a quiet client waits for."""

import asyncio

from meteora.http2 import Bounds, Endpoint
from meteora.http2.frames import END_STREAM, PREFACE, RST_STREAM, settings_frame
from meteora.http2.server import ServerConnection
from meteora.http2.turns import TURN_BYTES, TURN_FRAMES
from tests.fuzz.wire import Wire, frames_in
from tests.unit.http2.peers import Application, data_of, hanging, head_of, request_frames

TURN_REQUESTS = TURN_FRAMES // 2


class Client(Wire):
    """A connection whose reads the test makes."""

    def __init__(self, endpoint):
        super().__init__(ServerConnection(endpoint))
        self.is_reading = True
        self.protocol.connection_made(self)
        self.protocol.data_received(PREFACE + settings_frame({}))

    def pause_reading(self):
        self.is_reading = False

    def resume_reading(self):
        self.is_reading = True

    def send(self, bodies, tail=b""):
        requests = [request_frames(2 * number + 1, body) for number, body in enumerate(bodies)]
        self.protocol.data_received(b"".join(requests) + tail)


def clients_of(application, count, **bounds):
    endpoint = Endpoint(application.route, bounds=Bounds(has_turns=True, **bounds))
    return [Client(endpoint) for _ in range(count)]


async def until_read(*clients):
    while not all(client.is_reading for client in clients):
        await asyncio.sleep(0)


def test_quiet_client_waits_for_one_turn_of_each_flood():
    async def story():
        application = Application()
        *floods, quiet = clients_of(application, 3)
        for flood in floods:
            flood.send([b"flood"] * 2_000)
        quiet.send([b"quiet"])
        assert application.bodies.index(b"quiet") == 2 * TURN_REQUESTS
        assert [client.is_reading for client in (*floods, quiet)] == [False, False, True]

    asyncio.run(story())


def test_each_iteration_gives_one_turn_to_the_next_connection():
    async def story():
        application = Application()
        for client, body in zip(clients_of(application, 2), (b"a", b"b"), strict=True):
            client.send([body] * 2_000)
        for body in (b"a", b"b") * 3:
            application.bodies.clear()
            await asyncio.sleep(0)
            assert application.bodies == [body] * TURN_REQUESTS

    asyncio.run(story())


def test_turn_of_long_requests_ends_after_its_bytes():
    async def story():
        application = Application()
        (client,) = clients_of(application, 1)
        client.send([bytes(TURN_BYTES // 4)] * 8)
        assert (len(application.bodies), client.is_reading) == (4, False)

    asyncio.run(story())


def test_all_requests_of_a_read_are_served_in_their_order():
    async def story():
        application, bodies = Application(), [b"%d" % number for number in range(500)]
        (client,) = clients_of(application, 1)
        last = head_of(1001) + data_of(1001, b"last", END_STREAM)
        client.send(bodies, tail=last[:-2])
        await until_read(client)
        client.protocol.data_received(last[-2:])
        assert application.bodies == [*bodies, b"last"]

    asyncio.run(story())


def test_body_that_waits_for_a_turn_is_not_late():
    async def story():
        application, ids = Application(), range(1, 1000, 2)
        (client,) = clients_of(application, 1)
        client.protocol.data_received(
            b"".join([*map(head_of, ids), *[data_of(each, b"a", END_STREAM) for each in ids]])
        )
        for _ in range(2):
            client.protocol.sweep(0.0)
        await until_read(client)
        assert (len(application.bodies), application.opened) == (len(ids), [])

    asyncio.run(story())


def test_connection_that_is_lost_holds_nothing_and_blocks_no_other():
    async def story():
        application = Application()
        lost, kept = clients_of(application, 2)
        lost.send([b"lost"] * 500)
        kept.send([b"kept"] * 500)
        lost.lose()
        await until_read(kept)
        assert (application.bodies.count(b"lost"), application.bodies.count(b"kept")) == (TURN_REQUESTS, 500)
        assert kept.protocol.held.total == 0

    asyncio.run(story())


def test_bytes_that_wait_for_a_turn_count_for_the_limit():
    async def story():
        (client,) = clients_of(Application(), 1, max_held_bytes=1_000)
        client.send([b"flood"] * 500)
        assert client.is_closing()

    asyncio.run(story())


def test_at_the_limit_of_requests_only_the_flood_is_refused():
    async def story():
        flood, quiet = clients_of(hanging(), 2, max_requests=16)
        flood.send([b"flood"] * 20)
        quiet.send([b"quiet"])
        resets = [[each for each in frames_in(one.written) if each.kind == RST_STREAM] for one in (flood, quiet)]
        assert [len(each) for each in resets] == [4, 0]
        assert len(quiet.protocol.streams) == 1

    asyncio.run(story())
