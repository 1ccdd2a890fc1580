"""Calls by plain HTTP requests: the part that all their protocols share.

Rules:

- A handler can't distinguish such a call from one by gRPC.
- A thread converts long messages, because a mebibyte of JSON would block the event loop. There is only one such thread:
  each conversion of base64 blocks the loop, too, so several threads would delay other requests by as many times.
- A long request reaches that thread only after the server's `screen` has passed its caller.
"""

import re
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Executor
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import chain
from typing import Any, Final, cast

from google.protobuf import descriptor_pool, message_factory
from google.protobuf.descriptor import MethodDescriptor
from google.protobuf.message import Message

from meteora.descriptors import POOL
from meteora.http2 import Headers, ServerStream
from meteora.rpc.host.call import ServerCall
from meteora.rpc.host.method import Method
from meteora.rpc.host.running import Running
from meteora.rpc.wire.parts import Parts
from meteora.rpc.wire.status import OK, CallFailed, StatusCode
from meteora.tls import PeerCertificate
from meteora.web import Request

THREAD_BYTES: Final = 4 * 1024
"""Length from which messages are converted on the thread. JSON takes up to some 2.5 us per byte, if fields are short.
"""

MAX_OBJECTS: Final = 16_384
"""Objects and lists in a JSON body: several times as many as the largest batch has. Each takes some 6 us, however
short."""

MAX_FIELDS: Final = 8 * MAX_OBJECTS
"""Fields of all objects in a JSON body. The items of its lists count towards a limit of `MAX_OBJECTS`."""

_STRING: Final = re.compile(rb'"(?:[^"\\]++|\\.)*+"?', re.DOTALL)
"""A string of JSON. One without an end matches too, so that no byte is read twice."""

MAX_RESPONSE_BYTES: Final = 256 << 20
"""Bytes of one response in JSON, and of all responses of unary calls that wait for the thread."""

Write = Callable[[Iterable[Message]], bytes]
"""Formats a response, given as messages that add up to it."""

HTTP_STATUSES: Final = {
    StatusCode.CANCELLED: 499,
    StatusCode.UNKNOWN: 500,
    StatusCode.INVALID_ARGUMENT: 400,
    StatusCode.DEADLINE_EXCEEDED: 504,
    StatusCode.NOT_FOUND: 404,
    StatusCode.ALREADY_EXISTS: 409,
    StatusCode.PERMISSION_DENIED: 403,
    StatusCode.RESOURCE_EXHAUSTED: 429,
    StatusCode.FAILED_PRECONDITION: 400,
    StatusCode.ABORTED: 409,
    StatusCode.OUT_OF_RANGE: 400,
    StatusCode.UNIMPLEMENTED: 501,
    StatusCode.INTERNAL: 500,
    StatusCode.UNAVAILABLE: 503,
    StatusCode.DATA_LOSS: 500,
    StatusCode.UNAUTHENTICATED: 401,
}


@dataclass(frozen=True, slots=True, eq=False)
class _Client:
    """The attributes of a stream that a call without a stream needs."""

    peer: tuple[str, int] | None
    certificate: PeerCertificate | None


class PlainCall(ServerCall):
    """A unary call that keeps its response for the HTTP protocol."""

    __slots__ = ("_details", "headers", "response")

    def __init__(self, method: Method, request: Request, headers: Headers, running: Running) -> None:
        stream = cast(ServerStream, _Client(request.peer, request.certificate))
        super().__init__(
            method,
            stream,
            headers,
            max_message_bytes=running.max_message_bytes,
            running=running.calls,
            admission=running.admission,
            loop=running.loop,
        )
        self._details = ""
        self.headers: Headers = []
        """The trailing metadata, as headers of the response."""
        self.response: Any = None

    async def answer(self, response: Any) -> None:
        """Keep the response, and end the call."""
        self.response = response
        self.finish()

    def _end(self, code: int, details: str, trailers: Headers) -> None:
        self._has_ended = True
        self._status = code
        self._details = details
        self.headers = [(b"trailer-" + name, value) for name, value in trailers]

    @property
    def failure(self) -> CallFailed | None:
        """Return the error of the call; None if it succeeded."""
        return None if self._status == OK else CallFailed(StatusCode(self._status), self._details)


class PlainMethod:
    """One method, its messages, and the thread for long ones."""

    def __init__(self, method: Method, described: MethodDescriptor, running: Running, thread: Executor) -> None:
        self.method = method
        self.running = running
        self.input_type: type[Message] = message_factory.GetMessageClass(described.input_type)
        self._output_type: type[Message] = message_factory.GetMessageClass(described.output_type)
        self._thread = thread

    async def apart(self, size_bytes: int, function: Callable[..., Any], *arguments: Any) -> Any:
        """Return the result of a function. It runs on the thread if the message is long."""
        if size_bytes <= THREAD_BYTES:
            return function(*arguments)
        return await self.running.loop.run_in_executor(self._thread, partial(function, *arguments))

    async def read(self, call: PlainCall, size_bytes: int, function: Callable[..., Any], *arguments: Any) -> Any:
        """Return a request as a function converts it. Raise `CallFailed` for a long one whose caller is refused."""
        if size_bytes > THREAD_BYTES and self.running.screen is not None:
            await self.running.screen(self.method.path, call)
        return await self.apart(size_bytes, function, *arguments)

    async def answer(self, call: PlainCall, request: Any, write: Write) -> None:
        """Run the handler of a unary call, and give the call its formatted response."""
        response = await self.method.behaviour(request, call)
        size_bytes = _size_bytes(response)
        self.running.converted_bytes += size_bytes
        try:
            if size_bytes > THREAD_BYTES and self.running.converted_bytes > MAX_RESPONSE_BYTES:
                raise _unanswered()
            await call.answer(await self.written(response, write))
        finally:
            self.running.converted_bytes -= size_bytes

    async def written(self, response: Any, write: Write) -> bytes:
        """Return a handler's response as `write` formats it. The response may be encoded already."""
        parts = (response,) if isinstance(response, bytes) else response
        messages = map(self._output_type.FromString, parts) if isinstance(parts, tuple) else (response,)
        body: bytes = await self.apart(_size_bytes(response), write, messages)
        return body


def _size_bytes(response: Message | bytes | Parts) -> int:
    if isinstance(response, Message):
        return response.ByteSize()
    return sum(map(len, response)) if isinstance(response, Parts) else len(response)


def joined_json(parts: Iterator[dict[str, Any]], encode: Callable[[object], bytes]) -> bytes:
    """Return one object with the fields of all parts, and their lists joined. Raise `CallFailed` if it is too long.

    Parts are encoded one by one: as Python's objects they take twenty times their length.
    """
    first, second = next(parts), next(parts, None)
    if second is None:
        return encode(first)
    fields: dict[str, list[bytes]] = {}
    size_bytes = 0
    for name, value in chain.from_iterable(each.items() for each in chain((first, second), parts)):
        text = encode(value)
        size_bytes += len(text)
        if size_bytes > MAX_RESPONSE_BYTES:
            raise _unanswered()
        if name in fields and isinstance(value, list):
            fields[name][-1:] = fields[name][-1][:-1], b",", text[1:]
        else:
            fields[name] = [b",", encode(name), b":", text]
    return b"".join([b"{", *[*chain.from_iterable(fields.values())][1:], b"}"])


def _unanswered() -> CallFailed:
    """Return the error for a response beyond the limit. Its code is no refusal: a write may be applied."""
    reason = f"the request was executed, but HTTP responses are limited to {MAX_RESPONSE_BYTES} bytes: read fewer keys"
    return CallFailed(StatusCode.UNAVAILABLE, reason)


def described(path: str) -> MethodDescriptor | None:
    """Return the descriptor of a method. The protos of gRPC's own services are in protobuf's default pool."""
    name = path.removeprefix("/").replace("/", ".")
    for pool in (POOL, descriptor_pool.Default()):
        with suppress(KeyError):
            return pool.FindMethodByName(name)
    return None


def check_objects(body: bytes) -> None:
    """Raise `ValueError` if the JSON in `body` has too many objects, fields or items."""
    if body.count(b"{") + body.count(b"[") > MAX_OBJECTS:
        raise ValueError(f"it has more than {MAX_OBJECTS} objects and lists")
    if body.count(b",") <= MAX_OBJECTS:
        return
    too_many = f"it has more than {MAX_FIELDS} fields, or more than {MAX_OBJECTS} items in lists"
    # Each string is the name of a field, the value of one, or an item.
    max_strings = 2 * MAX_FIELDS + MAX_OBJECTS
    bare, strings = _STRING.subn(b"", body, max_strings + 1)
    fields = bare.count(b":")
    if strings > max_strings or fields > MAX_FIELDS or bare.count(b",") - fields > MAX_OBJECTS:
        raise ValueError(too_many)


def invalid(reason: str) -> CallFailed:
    """Return the error for a malformed request."""
    return CallFailed(StatusCode.INVALID_ARGUMENT, reason)


def too_long(max_bytes: int) -> CallFailed:
    """Return the error for a message that exceeds the limit."""
    return CallFailed(StatusCode.RESOURCE_EXHAUSTED, f"the message exceeds the limit of {max_bytes} bytes")
