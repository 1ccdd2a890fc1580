"""Execution of a call's handler in a task, from the request to the end of the response."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import aclosing
from typing import Any

from meteora.rpc.host.call import ServerCall
from meteora.rpc.host.duplex import Call, DuplexHandler
from meteora.rpc.host.request_stream import Requests


async def serve(call: ServerCall) -> None:
    """Serve a unary or streaming call."""
    method = call.method
    try:
        call.begin()
        request = Requests(call) if method.request_streaming else method.parse(await call.read_only())
        outcome = method.behaviour(request, call)
        if method.response_streaming:
            await _write_all(outcome, call)
            call.finish()
        else:
            await call.answer(await outcome)
    except BaseException as error:
        if not call.fail(error):
            raise
    finally:
        call.leave()


async def responses_of(handler: DuplexHandler, requests: AsyncIterator[Any], call: Call) -> AsyncIterator[Any]:
    """Yield the responses of a `Duplex` for a plain HTTP or simulated call, which runs in a task."""
    duplex = handler(call)

    def read() -> asyncio.Future[Any]:
        request = asyncio.ensure_future(anext(requests, None))
        request.add_done_callback(duplex.wake)
        return request

    reading: asyncio.Future[Any] | None = None
    try:
        await duplex.open()
        reading = read()
        while not duplex.is_over:
            if reading is not None and reading.done() and not duplex.is_full():
                duplex.take(reading.result())
                reading = None if reading.result() is None else read()
            elif (response := duplex.respond()) is not None:
                yield response
                del response  # Free the response while the stream is idle.
            elif not duplex.is_over:
                await duplex.woken(asyncio.get_running_loop())
    except BaseException as error:
        duplex.close(error)
        raise
    else:
        duplex.close(None)
    finally:
        if reading is not None and reading.cancel():
            await asyncio.wait([reading])


async def _write_all(responses: Any, call: ServerCall) -> None:
    """Write the responses that a handler yields. If the handler writes them itself, only await it."""
    if not hasattr(responses, "__aiter__"):
        await responses
        return
    async with aclosing(responses):
        async for response in responses:
            await call.write(response)
            del response  # Free the response while the stream is idle.
