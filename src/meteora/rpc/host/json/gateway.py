"""Calls in JSON as grpc-gateway serves them, for programs that use etcd without gRPC.

A route gives a method a path of its own. The request is a message in JSON, whatever its content type; a stream of
requests is one message after another. A response has the fields' names as in the proto, and omits zero values.

Rules:

- Each message of a stream is one line, sent in one piece, because clients parse piece by piece.
- An error has the fields of all versions of the gateway: clients use either old or new ones.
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
from meteora.rpc.host.json.connect import refuse_foreign_pages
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
"""Prefix of headers that are metadata for the method."""

_NOT_METADATA: Final = frozenset([b"connection", b"keep-alive", b"te", b"transfer-encoding", b"upgrade"])

_SPACE: Final = re.compile(r"[ \t\n\r]*")

_HEADERS: Final[Headers] = [(b"content-type", b"application/json"), (b"cache-control", b"no-store")]


class GatewayMethod(PlainMethod):
    """One method."""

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
        """Answer a request to a method with one response, as a handler of `WebApplication`."""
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
        """Answer a request to a method with a stream of responses. The HTTP status is that of the first one."""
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
                    del response  # An idle stream must not keep it.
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
        refuse_foreign_pages(request, self._origins)
        if self.running.is_stopping:
            raise stopping()
        call.admit(len(request.body))

    async def _requests(self, call: PlainCall, request: Request) -> Any:
        """Return the argument of the handler: the message, or an iterator of all messages."""
        messages = await self.read(call, len(request.body), self._read, request.body)
        call.admit(max(len(request.body), *(message.ByteSize() for message in messages), 0))
        if self.method.request_streaming:
            return _each(messages)
        return messages[0] if messages else self.input_type()

    def _read(self, body: bytes) -> list[Message]:
        """Return the messages in a body. Raise `CallFailed`."""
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
    """Serve the methods that have a route. `routes` maps the route's path to the method's path.

    `thread` converts long messages, one at a time.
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
    """Return the headers that the same call would have by gRPC. A page can't forge its browser's `sec-` ones."""
    return [
        (name.removeprefix(_METADATA), value)
        for name, value in request.headers
        if name not in _NOT_METADATA and not name.startswith((b"accept", b"content-", _METADATA + b"sec-"))
    ]


def _values(text: str) -> Iterable[Any]:
    """Yield the JSON values in a text, which follow one another. Raise `ValueError`."""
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
