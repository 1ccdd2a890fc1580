"""A JSON API compatible with grpc-gateway, for etcd clients that don't use gRPC.

A route maps an HTTP path to a method. The request body is parsed as JSON regardless of its content type, and a request
stream is a sequence of JSON messages. Responses follow protobuf's JSON mapping, with the proto field names.

Rules:

- Each streamed message is one line, sent as one chunk, because some clients parse chunk by chunk.
- A failed call's error combines fields from old and new grpc-gateway versions, because clients may read either.
"""

import json
import re
from collections.abc import AsyncGenerator, AsyncIterator, Iterable, Mapping
from concurrent.futures import Executor
from contextlib import aclosing
from http import HTTPStatus
from typing import Any, Final

from google.protobuf import json_format
from google.protobuf.descriptor import MethodDescriptor
from google.protobuf.message import Message

from meteora.http2 import Headers
from meteora.rpc.host.json.connect import reject_cross_origin
from meteora.rpc.host.json.plain_call import (
    HTTP_STATUSES,
    PlainCall,
    PlainMethod,
    check_objects,
    described,
    invalid,
    joined_json,
    too_long,
)
from meteora.rpc.host.method import Method
from meteora.rpc.host.running import Running, stopping
from meteora.rpc.wire.parts import each_message
from meteora.rpc.wire.status import CallFailed, number_of, shortened
from meteora.web import Request, Response, WebApplication
from meteora.web.origins import Origins

_METADATA: Final = b"grpc-metadata-"
"""Prefix of the headers that carry gRPC metadata."""

_NOT_METADATA: Final = frozenset([b"connection", b"keep-alive", b"te", b"transfer-encoding", b"upgrade"])

_SPACE: Final = re.compile(r"[ \t\n\r]*")

_HEADERS: Final[Headers] = [(b"content-type", b"application/json"), (b"cache-control", b"no-store")]


class GatewayMethod(PlainMethod):
    """A method served through the JSON gateway."""

    def __init__(
        self,
        method: Method,
        described: MethodDescriptor,
        running: Running,
        thread: Executor,
        *,
        origins: Origins,
    ) -> None:
        super().__init__(method, described, running, thread)
        self._origins = origins

    async def serve(self, request: Request) -> Response:
        """Handle a `WebApplication` request for a method with a single response."""
        call = PlainCall(self.method, request, _call_headers(request), self.running)
        try:
            self._begin(call, request)
            await self.answer(call, await self._requests(call, request), _written)
        except BaseException as error:
            if not call.fail(error):
                raise
        finally:
            call.leave()
        if (failed := call.failure) is not None:
            return _response(failed, _error(failed))
        return Response(200, [*_HEADERS], call.response)

    async def serve_stream(self, request: Request) -> Response:
        """Handle a request for a method that streams responses. The first result sets the HTTP status."""
        call = PlainCall(self.method, request, _call_headers(request), self.running)
        lines = self._lines(call, request)
        first = await anext(lines, b"")
        if (failed := call.failure) is not None:
            return _response(failed, first)
        return Response(200, [*_HEADERS], first, lines)

    async def _lines(self, call: PlainCall, request: Request) -> AsyncGenerator[bytes, None]:
        try:
            self._begin(call, request)
            async with aclosing(self.method.behaviour(await self._requests(call, request), call)) as responses:
                async for response in responses:
                    for each in each_message(response):
                        yield await self.written(each, _line)
                        del each
                    del response  # Free the response while the stream is idle.
            call.finish()
        except BaseException as error:
            # A generator that is being closed can't yield the error of an interrupted call.
            if not call.fail(error) or isinstance(error, GeneratorExit):
                raise
        finally:
            call.leave()
        if (failed := call.failure) is not None:
            yield _stream_error(failed)

    def _begin(self, call: PlainCall, request: Request) -> None:
        call.begin()
        reject_cross_origin(request, self._origins)
        if self.running.is_stopping:
            raise stopping()
        call.admit(len(request.body))

    async def _requests(self, call: PlainCall, request: Request) -> Any:
        """Return the handler's argument: the message, or an iterator of messages for a request stream."""
        messages = await self.read(call, len(request.body), self._read, request.body)
        call.admit(max(len(request.body), *(message.ByteSize() for message in messages), 0))
        if self.method.request_streaming:
            return _each(messages)
        return messages[0] if messages else self.input_type()

    def _read(self, body: bytes) -> list[Message]:
        """Parse the messages in a body. Raise `CallFailed` if any is invalid or too large."""
        limit, messages = self.running.max_message_bytes, []
        try:
            check_objects(body)
            for value in _values(body.decode()):
                if not isinstance(value, dict):
                    raise ValueError("it is not a JSON object")
                messages.append(json_format.ParseDict(value, self.input_type(), ignore_unknown_fields=True))
        except (json_format.ParseError, RecursionError, ValueError) as error:
            raise invalid(f"the body is not a valid {self.input_type.DESCRIPTOR.full_name}: {error}") from error
        if any(message.ByteSize() > limit for message in messages):
            raise too_long(limit)
        return messages


def add_gateway_methods(
    application: WebApplication,
    routes: Mapping[str, str],
    methods: Mapping[str, Method],
    running: Running,
    thread: Executor,
) -> None:
    """Register the gateway routes. `routes` maps HTTP paths to gRPC method paths.

    `thread` converts large messages, one at a time.
    """
    for route, path in routes.items():
        method, found = methods.get(path), described(path)
        if method is None or found is None:
            continue
        served = GatewayMethod(method, found, running, thread, origins=application.origins)
        if method.response_streaming:
            application.add("POST", route, served.serve_stream, is_stream=True)
        else:
            application.add("POST", route, served.serve)


def _call_headers(request: Request) -> Headers:
    """Return the equivalent gRPC headers. Drop `grpc-metadata-sec-*`, which could forge `sec-` headers."""
    return [
        (name.removeprefix(_METADATA), value)
        for name, value in request.headers
        if name not in _NOT_METADATA and not name.startswith((b"accept", b"content-", _METADATA + b"sec-"))
    ]


def _values(text: str) -> Iterable[Any]:
    """Yield the concatenated JSON values in `text`. Raise `ValueError` for invalid JSON."""
    decoder, position = json.JSONDecoder(), _after_space(text, 0)
    while position < len(text):
        value, end = decoder.raw_decode(text, position)
        yield value
        position = _after_space(text, end)


def _after_space(text: str, position: int) -> int:
    found = _SPACE.match(text, position)
    return found.end() if found else position


async def _each(messages: Iterable[Message]) -> AsyncIterator[Message]:
    for message in messages:
        yield message


def _plain(message: Message) -> Any:
    return json_format.MessageToDict(message, preserving_proto_field_name=True)


def _encoded(value: object) -> bytes:
    return json.dumps(value, ensure_ascii=False, separators=(",", ":")).encode("utf-8", "replace")


def _written(parts: Iterable[Message]) -> bytes:
    return joined_json(map(_plain, parts), _encoded)


def _line(parts: Iterable[Message]) -> bytes:
    return b'{"result":%b}\n' % _written(parts)


def _response(failure: CallFailed, body: bytes) -> Response:
    return Response(HTTP_STATUSES[failure.code], [*_HEADERS], body)


def _error(failure: CallFailed) -> bytes:
    message = shortened(failure.details)
    return _encoded({"error": message, "code": number_of(failure.code), "message": message})


def _stream_error(failure: CallFailed) -> bytes:
    code, status = number_of(failure.code), HTTP_STATUSES[failure.code]
    text = HTTPStatus(status).phrase if status in set(HTTPStatus) else ""
    named = {"grpc_code": code, "http_code": status, "message": shortened(failure.details), "http_status": text}
    return _encoded({"error": {**named, "code": code}}) + b"\n"
