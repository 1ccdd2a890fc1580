"""Serving web requests over HTTP/2."""

import asyncio
from contextlib import suppress
from functools import partial
from typing import Final

from meteora.http2 import Headers, Route, ServerStream, StreamEnded, encode_headers
from meteora.web.application import WebApplication, body_budget_exceeded
from meteora.web.messages import BODY_SECONDS, BODY_STEP_BYTES, WRITE_SECONDS, Request, Response, text_response

_HOST: Final = b"host"


class _Refused(Exception):
    """A request was rejected before its handler ran."""

    def __init__(self, response: Response) -> None:
        super().__init__()
        self.response = response


class Http2Gateway:
    """An adapter that dispatches HTTP/2 streams to a web application."""

    def __init__(self, application: WebApplication) -> None:
        self._application = application

    def route(self, headers: Headers) -> Route:
        """Return the route that an `Endpoint` should use for a request with these headers."""
        asked, stated = _method_and_target(headers), dict(headers).get(b"content-length", b"0")
        if stated.isdigit() and int(stated) > self._application.body_bytes(*asked):
            # Reject the request before the client sends its body.
            return Route(lambda stream: _answer(stream, self._application.too_long(*asked), is_head=asked[0] == "HEAD"))
        return Route(self._opened, refuse=_refuse)

    def _opened(self, stream: ServerStream) -> None:
        task = self._application.run(self._serve(stream.known.headers, stream))
        stream.on_ended = task.cancel
        task.add_done_callback(partial(_release_stream, stream))

    async def _serve(self, headers: Headers, stream: ServerStream) -> None:
        try:
            try:
                response = await self._application.respond(await self._request(headers, stream))
            except _Refused as refused:
                response = refused.response
            try:
                _answer(stream, response, is_head=_method_and_target(headers)[0] == "HEAD")
                await _drained(stream)
                if response.stream is not None and not stream.is_local_done:
                    async for piece in response.stream:
                        stream.send(piece)
                        del piece  # Don't keep the chunk in memory while the stream is idle.
                        await _drained(stream)
                    stream.send(b"", is_end=True)
                    await _drained(stream)
            finally:
                await response.close()
        except StreamEnded:
            pass  # The client disconnected or reads too slowly.

    async def _request(self, headers: Headers, stream: ServerStream) -> Request:
        fields = dict(headers)
        regular = [header for header in headers if not header[0].startswith(b":")]
        if b":authority" in fields and _HOST not in fields:
            regular.append((_HOST, fields[b":authority"]))
        method, target = _method_and_target(headers)
        body = await self._body(stream, method, target)
        return Request(
            method=method,
            target=target,
            headers=regular,
            body=body,
            peer=stream.peer,
            certificate=stream.certificate,
        )

    async def _body(self, stream: ServerStream, method: str, target: str) -> bytes:
        """Read the request body.

        Raise `_Refused` if it exceeds a size limit or times out, and `StreamEnded` if the stream is aborted.
        """
        application, body = self._application, bytearray()
        max_bytes = application.body_bytes(method, target)
        try:
            async with asyncio.timeout(BODY_SECONDS) as timeout:
                while (data := await stream.read()) is not None:
                    if len(body) + len(data) > max_bytes:
                        raise _Refused(application.too_long(method, target))
                    if not application.reserve_body(len(data)):
                        raise _Refused(body_budget_exceeded())
                    body += data
                    if len(body) % BODY_STEP_BYTES < len(data):
                        timeout.reschedule(asyncio.get_running_loop().time() + BODY_SECONDS)
        except TimeoutError:
            raise _Refused(
                text_response(408, f"timed out after {BODY_SECONDS:g} s while reading the request body")
            ) from None
        finally:
            application.release_body(len(body))
        return bytes(body)


def _method_and_target(headers: Headers) -> tuple[str, str]:
    """Return the method and the target of a request."""
    fields = dict(headers)
    return fields[b":method"].decode("latin-1"), fields[b":path"].decode("latin-1")


def _answer(stream: ServerStream, response: Response, *, is_head: bool) -> None:
    """Send a response's headers, and its `body` unless `is_head`. The stream queues data as flow control requires."""
    head = [(b":status", b"%d" % response.status), *response.head()]
    is_short = is_head or not (response.body or response.stream)
    stream.send_headers(encode_headers(head), is_end=is_short)
    if not is_short:
        stream.send(response.body, is_end=response.stream is None)


def _refuse(stream: ServerStream, reason: str) -> None:
    _answer(stream, text_response(503, reason), is_head=_method_and_target(stream.known.headers)[0] == "HEAD")


async def _drained(stream: ServerStream) -> None:
    """Wait until queued data is sent. Raise `StreamEnded` if the stream is aborted or the client reads too slowly."""
    try:
        before = float("inf")
        while (unsent_bytes := stream.queued_bytes) <= before - BODY_STEP_BYTES:
            before = unsent_bytes
            with suppress(TimeoutError):
                async with asyncio.timeout(WRITE_SECONDS):
                    return await stream.drained()
        raise StreamEnded("the client reads too slowly", 0)
    finally:
        if stream.ending is not None:
            stream.on_ended = None


def _release_stream(stream: ServerStream, _: "asyncio.Task[None]") -> None:
    stream.on_ended = None
    if not stream.is_local_done and stream.ending is None:
        # The task ended without completing the response, for example after a cancellation or a write timeout.
        stream.abandon()
