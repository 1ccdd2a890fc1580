"""Plain HTTP call handling shared by the Connect protocol and the JSON gateway.

Rules:

- Handlers receive a `ServerCall`, as they do over gRPC, but must return or yield their responses.
- Large messages are converted on a thread, because 1 MiB of JSON would block the event loop. A server has one such
  thread: base64 conversion still blocks the loop, so more threads would multiply the delay for other requests.
- If the server has a `screen`, a large request reaches that thread only after `screen` has accepted the caller.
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
"""Message size above which conversion runs on the thread. JSON with short fields costs up to about 2.5 us per byte."""

MAX_OBJECTS: Final = 16_384
"""Maximum objects and lists in a JSON body, several times the number in the largest batch. Each costs about 6 us,
however small. They are counted by their opening brackets, including those inside strings.
"""

MAX_FIELDS: Final = 8 * MAX_OBJECTS
"""Maximum total fields in a JSON body. List items have a separate, approximate limit of `MAX_OBJECTS`."""

_STRING: Final = re.compile(rb'"(?:[^"\\]++|\\.)*+"?', re.DOTALL)
"""A JSON string. Unterminated strings also match, so that no byte is scanned twice."""

MAX_RESPONSE_BYTES: Final = 256 << 20
"""Total protobuf bytes of unary responses awaiting conversion above which a large response is rejected. It also limits
the JSON values of a response that is merged from several parts.
"""

Write = Callable[[Iterable[Message]], bytes]
"""Function that formats a response, given as partial messages to be merged."""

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
    """A stand-in for the stream of a plain HTTP call, with only the client's address and certificate."""

    peer: tuple[str, int] | None
    certificate: PeerCertificate | None


class PlainCall(ServerCall):
    """A call that stores its result for the HTTP layer to send."""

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
        """The trailing metadata, as response headers."""
        self.response: Any = None

    async def answer(self, response: Any) -> None:
        """Store the response and finish the call."""
        self.response = response
        self.finish()

    def _end(self, code: int, details: str, trailers: Headers) -> None:
        self._has_ended = True
        self._status = code
        self._details = details
        self.headers = [(b"trailer-" + name, value) for name, value in trailers]

    @property
    def failure(self) -> CallFailed | None:
        """The call's error, or None if it has not failed."""
        return None if self._status == OK else CallFailed(StatusCode(self._status), self._details)


class PlainMethod:
    """A method served over plain HTTP, with its message types and the conversion thread."""

    def __init__(self, method: Method, described: MethodDescriptor, running: Running, thread: Executor) -> None:
        self.method = method
        self.running = running
        self.input_type: type[Message] = message_factory.GetMessageClass(described.input_type)
        self._output_type: type[Message] = message_factory.GetMessageClass(described.output_type)
        self._thread = thread

    async def apart(self, size_bytes: int, function: Callable[..., Any], *arguments: Any) -> Any:
        """Call `function` and return its result, using the conversion thread if the message is large."""
        if size_bytes <= THREAD_BYTES:
            return function(*arguments)
        return await self.running.loop.run_in_executor(self._thread, partial(function, *arguments))

    async def read(self, call: PlainCall, size_bytes: int, function: Callable[..., Any], *arguments: Any) -> Any:
        """Parse a request with `function`. Raise `CallFailed` if it is large and `screen` rejects the caller."""
        if size_bytes > THREAD_BYTES and self.running.screen is not None:
            await self.running.screen(self.method.path, call)
        return await self.apart(size_bytes, function, *arguments)

    async def answer(self, call: PlainCall, request: Any, write: Write) -> None:
        """Run a unary handler, and store its formatted response in `call`."""
        response = await self.method.behaviour(request, call)
        size_bytes = _size_bytes(response)
        self.running.converted_bytes += size_bytes
        try:
            if size_bytes > THREAD_BYTES and self.running.converted_bytes > MAX_RESPONSE_BYTES:
                raise _response_too_large()
            await call.answer(await self.written(response, write))
        finally:
            self.running.converted_bytes -= size_bytes

    async def written(self, response: Any, write: Write) -> bytes:
        """Format a handler's response with `write`. The response may be a message or encoded protobuf."""
        parts = (response,) if isinstance(response, bytes) else response
        messages = map(self._output_type.FromString, parts) if isinstance(parts, tuple) else (response,)
        body: bytes = await self.apart(_size_bytes(response), write, messages)
        return body


def _size_bytes(response: Message | bytes | Parts) -> int:
    if isinstance(response, Message):
        return response.ByteSize()
    return sum(map(len, response)) if isinstance(response, Parts) else len(response)


def joined_json(parts: Iterator[dict[str, Any]], encode: Callable[[object], bytes]) -> bytes:
    """Merge parts into one JSON object, concatenating their lists.

    Raise `CallFailed` if there are several parts and their encoded values exceed `MAX_RESPONSE_BYTES`. Parts are
    encoded one at a time, because as Python objects they can use twenty times their encoded size.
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
            raise _response_too_large()
        if name in fields and isinstance(value, list):
            fields[name][-1:] = fields[name][-1][:-1], b",", text[1:]
        else:
            fields[name] = [b",", encode(name), b":", text]
    return b"".join([b"{", *[*chain.from_iterable(fields.values())][1:], b"}"])


def _response_too_large() -> CallFailed:
    """Return the error for an oversized response. Its code must not imply that a write was rejected."""
    reason = f"the request was executed, but HTTP responses are limited to {MAX_RESPONSE_BYTES} bytes: read fewer keys"
    return CallFailed(StatusCode.UNAVAILABLE, reason)


def described(path: str) -> MethodDescriptor | None:
    """Return a method's descriptor, or None. gRPC's own services are in protobuf's default pool."""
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
    # Each string is a field name, a field value or a list item.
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
