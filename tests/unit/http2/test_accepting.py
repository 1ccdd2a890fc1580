"""A crowd of connections at a listening socket."""

import asyncio
import resource
import socket
from contextlib import ExitStack

from meteora.http2 import Bounds
from tests.polling import until
from tests.unit.http2.peers import HOST, Application, run, serving


def connect(stack, port, count):
    return [stack.enter_context(socket.create_connection((HOST, port))) for _ in range(count)]


def test_crowd_is_accepted_in_a_few_iterations():
    async def story():
        async with serving(Application()) as (endpoint, port):
            with ExitStack() as stack:
                connect(stack, port, 80)
                for _ in range(10):
                    await asyncio.sleep(0)
                assert len(endpoint.connections) > 40

    run(story())


def test_crowd_fills_the_limit_exactly():
    async def story():
        async with serving(Application(), bounds=Bounds(max_connections=30)) as (endpoint, port):
            with ExitStack() as stack:
                connect(stack, port, 80)
                await until(lambda: endpoint.refused_connections + len(endpoint.connections) == 80)
                assert len(endpoint.connections) == 30

    run(story())


def test_accepted_connection_sends_without_delay():
    async def story():
        async with serving(Application()) as (endpoint, port):
            with socket.create_connection((HOST, port)):
                await until(lambda: endpoint.connections)
                accepted = next(iter(endpoint.connections))._transport.get_extra_info("socket")
                assert accepted.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)

    run(story())


def test_connection_waits_while_no_file_is_left(caplog):
    async def story():
        async with serving(Application()) as (endpoint, port):
            with socket.create_connection((HOST, port)):
                limits = resource.getrlimit(resource.RLIMIT_NOFILE)
                resource.setrlimit(resource.RLIMIT_NOFILE, (3, limits[1]))
                try:
                    await until(lambda: "can't accept" in caplog.text)
                finally:
                    resource.setrlimit(resource.RLIMIT_NOFILE, limits)
                await until(lambda: endpoint.connections)

    run(story())
