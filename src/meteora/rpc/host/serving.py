"""Serves a call by its handler, from the first byte of the request to the last one of the response."""

from contextlib import aclosing
from typing import Any

from meteora.rpc.host.context import CallContext, Requests


async def serve_unary(context: CallContext) -> None:
    """Serve a method with one request and one response."""
    method = context.method
    try:
        context.begin()
        message = await context.read_only()
        await context.answer(await method.behaviour(method.parse(message), context))
    except BaseException as error:
        if not context.fail(error):
            raise
    finally:
        context.leave()


async def serve_streaming(context: CallContext) -> None:
    """Serve a method with a stream of requests or responses."""
    method = context.method
    try:
        context.begin()
        request = Requests(context) if method.request_streaming else method.parse(await context.read_only())
        outcome = method.behaviour(request, context)
        if method.response_streaming:
            await _write_all(outcome, context)
            context.finish()
        else:
            await context.answer(await outcome)
    except BaseException as error:
        if not context.fail(error):
            raise
    finally:
        context.leave()


async def _write_all(responses: Any, context: CallContext) -> None:
    """Write the responses that a handler yields. If the handler writes them itself, only await it."""
    if not hasattr(responses, "__aiter__"):
        await responses
        return
    async with aclosing(responses):
        async for response in responses:
            await context.write(response)
            del response  # An idle stream must not keep it.
