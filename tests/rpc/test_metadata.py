"""Metadata both ways."""

import grpc

from tests.rpc.probe import METHOD, Context, calling, failure_of, run, unary_unary

METADATA = (("text", "value"), ("text", "another"), ("bytes-bin", b"\x00\xff"), ("empty", ""))


def test_a_handler_sees_what_the_client_sent() -> None:
    seen = []

    async def note(request: bytes, context: Context) -> bytes:
        seen.extend(context.invocation_metadata())
        return b""

    async def story() -> None:
        async with calling(unary_unary(note)) as channel:
            await channel.unary_unary(METHOD)(b"", metadata=METADATA)
            assert set(METADATA) <= set(seen)

    run(story())


def test_what_belongs_to_the_protocol_is_no_metadata() -> None:
    seen = []

    async def note(request: bytes, context: Context) -> bytes:
        seen.extend(key for key, _ in context.invocation_metadata())
        return b""

    async def story() -> None:
        async with calling(unary_unary(note)) as channel:
            await channel.unary_unary(METHOD)(b"", timeout=60)
            assert seen == ["user-agent"]

    run(story())


def test_trailing_metadata_comes_with_an_error() -> None:
    async def refuse(request: bytes, context: Context) -> bytes:
        await context.abort(grpc.StatusCode.ABORTED, "no", METADATA)

    async def story() -> None:
        async with calling(unary_unary(refuse)) as channel:
            error = await failure_of(channel.unary_unary(METHOD)(b""))
            assert set(METADATA) <= set(error.trailing_metadata())

    run(story())


def test_a_handler_knows_who_calls() -> None:
    async def whoami(request: bytes, context: Context) -> bytes:
        return context.peer().encode()

    async def story() -> None:
        async with calling(unary_unary(whoami)) as channel:
            protocol, host, port = (await channel.unary_unary(METHOD)(b"")).split(b":")
            assert (protocol, host, port.isdigit()) == (b"ipv4", b"127.0.0.1", True)

    run(story())
