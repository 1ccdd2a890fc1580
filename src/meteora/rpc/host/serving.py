"""Serves a call by its handler in a task, from the request to the end of the response."""

from contextlib import aclosing
from typing import Any

from meteora.rpc.host.call import ServerCall
from meteora.rpc.host.request_stream import Requests


async def serve(call: ServerCall) -> None:
    """Serve a call, with or without streams."""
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


async def _write_all(responses: Any, call: ServerCall) -> None:
    """Write the responses that a handler yields. If the handler writes them itself, only await it."""
    if not hasattr(responses, "__aiter__"):
        await responses
        return
    async with aclosing(responses):
        async for response in responses:
            await call.write(response)
            del response  # An idle stream must not keep it.
