"""Unary calls over the Connect protocol (connectrpc.com/docs/protocol), for curl and browsers.

Methods have the same paths as in gRPC. The request is JSON or binary protobuf, and a successful response uses the same
format. A `CallFailed` becomes a JSON error with a matching HTTP status. Trailers become headers with the prefix
`trailer-`.

Rules:

- Cross-origin requests are rejected unless allowed. See `reject_cross_origin`.
- Until it is parsed, a compressed body counts as the maximum message size, because gzip can expand a thousandfold.
"""

import json
import zlib
from collections.abc import Iterable, Mapping
from concurrent.futures import Executor
from functools import partial
from typing import Final

from google.protobuf import json_format
from google.protobuf.descriptor import MethodDescriptor
from google.protobuf.message import DecodeError, Message

from meteora.http2 import Header, Headers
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
from meteora.rpc.wire.status import CallFailed, StatusCode, shortened
from meteora.web import Request, Response, WebApplication
from meteora.web.origins import Origins, is_forbidden_origin

JSON: Final = b"application/json"
PROTO: Final = b"application/proto"

_NAMES_BYTES: Final = 64 * 1024
"""Allowance for JSON field names, in bytes."""

_OF_HTTP: Final = frozenset([b"connection", b"host", b"keep-alive", b"te", b"transfer-encoding", b"upgrade"])
_CHALLENGE: Final = (b"www-authenticate", b'Bearer realm="meteora"')
"""The header that RFC 9110, section 15.5.2, requires in a 401 response."""

_MAX_TIMEOUT_DIGITS: Final = 10
_MAX_GRPC_TIMEOUT: Final = 10**8
_GZIP_WINDOW_BITS: Final = 31
"""The zlib `wbits` value that accepts only the gzip format."""


class ConnectMethod(PlainMethod):
    """A method served over the Connect protocol."""

    def __init__(
        self, method: Method, described: MethodDescriptor, running: Running, thread: Executor, origins: Origins
    ) -> None:
        """Wrap a method. `thread` converts large messages, and `origins` are the allowed CORS origins."""
        super().__init__(method, described, running, thread)
        self._origins = origins

    async def serve(self, request: Request) -> Response:
        """Handle a request from `WebApplication`."""
        kind = (request.header(b"content-type") or b"").partition(b";")[0].strip().lower()
        if kind not in {JSON, PROTO}:
            return Response(415, [(b"accept-post", JSON + b", " + PROTO)])
        try:
            reject_cross_origin(request, self._origins)
            if self.running.is_stopping:
                raise stopping()
            headers = _call_headers(request)
        except CallFailed as failure:
            return _error(failure, [])
        call = PlainCall(self.method, request, headers, self.running)
        await self._run(call, request, kind)
        if (failed := call.failure) is not None:
            return _error(failed, call.headers)
        return Response(200, [(b"content-type", kind), (b"cache-control", b"no-store")], call.response)

    async def _run(self, call: PlainCall, request: Request, kind: bytes) -> None:
        try:
            call.begin()
            call.admit(self._longest_bytes(request))
            message = await self.read(call, self._longest_bytes(request), self._read, request, kind)
            call.admit(max(len(request.body), message.ByteSize()))
            await self.answer(call, message, partial(_written, kind))
        except BaseException as error:
            if not call.fail(error):
                raise
        finally:
            call.leave()

    def _longest_bytes(self, request: Request) -> int:
        """Return the bytes to reserve: the body's size, or the message size limit if it is compressed."""
        return len(request.body) if _encoding(request) == b"identity" else self.running.max_message_bytes

    def _read(self, request: Request, kind: bytes) -> Message:
        limit = self.running.max_message_bytes
        body = _decoded(request, longest_body_bytes(limit) if kind == JSON else limit)
        message = self.input_type()
        try:
            if kind == JSON:
                if not body.lstrip().startswith(b"{"):
                    raise ValueError("it is not a JSON object")
                check_objects(body)
                json_format.Parse(body, message)
            else:
                message.ParseFromString(body)
        except (json_format.ParseError, DecodeError, RecursionError, ValueError) as error:
            raise invalid(f"the body is not a valid {message.DESCRIPTOR.full_name}: {error}") from error
        if message.ByteSize() > limit:
            raise too_long(limit)
        return message


def longest_body_bytes(max_message_bytes: int) -> int:
    """Return the body size limit for a message size limit, allowing for base64 and JSON field names."""
    return max_message_bytes * 4 // 3 + _NAMES_BYTES


def add_connect_methods(
    application: WebApplication, methods: Mapping[str, Method], running: Running, thread: Executor
) -> None:
    """Add a Connect route for every unary method that has a protobuf descriptor.

    `thread` converts large messages, one at a time.
    """
    for path, method in methods.items():
        if method.request_streaming or method.response_streaming:
            continue
        if (found := described(path)) is not None:
            served = ConnectMethod(method, found, running, thread, application.origins)
            application.add("POST", path, served.serve)


def reject_cross_origin(request: Request, allowed: Origins) -> None:
    """Raise `CallFailed` for a browser request from an origin that is not allowed."""
    if is_forbidden_origin(request, allowed):
        raise CallFailed(
            StatusCode.PERMISSION_DENIED,
            "cross-origin requests can't call this method; open the node by its IP address or as localhost, or allow "
            "the page's origin with --cors",
        )


def _call_headers(request: Request) -> Headers:
    """Return the equivalent gRPC request headers. Raise `CallFailed` if a Connect header is invalid."""
    version = request.header(b"connect-protocol-version")
    if version not in {None, b"1"}:
        raise invalid("connect-protocol-version must be 1")
    headers = [header for header in request.headers if not _is_protocol_header(header[0])]
    timeout = request.header(b"connect-timeout-ms")
    if timeout is not None:
        if not timeout.isdigit() or len(timeout) > _MAX_TIMEOUT_DIGITS:
            raise invalid("connect-timeout-ms must be a number of at most 10 digits")
        milliseconds = int(timeout)
        is_long = milliseconds >= _MAX_GRPC_TIMEOUT
        headers.append((b"grpc-timeout", b"%dS" % (milliseconds // 1000) if is_long else b"%dm" % milliseconds))
    return headers


def _is_protocol_header(name: bytes) -> bool:
    return name in _OF_HTTP or name.startswith((b"accept", b"connect-", b"content-", b"grpc-", b":"))


def _encoding(request: Request) -> bytes:
    return (request.header(b"content-encoding") or b"identity").lower()


def _decoded(request: Request, max_bytes: int) -> bytes:
    """Return the decompressed body. Raise `CallFailed` if it can't be decompressed within `max_bytes`."""
    encoding = _encoding(request)
    # Some clients set content-encoding even for an empty body.
    if encoding == b"identity" or not request.body:
        return request.body
    if encoding != b"gzip":
        raise CallFailed(StatusCode.UNIMPLEMENTED, "unknown content-encoding: gzip and identity are supported")
    decompressor = zlib.decompressobj(_GZIP_WINDOW_BITS)
    try:
        body = decompressor.decompress(request.body, max_bytes + 1)
    except zlib.error as error:
        raise invalid(f"the body is not gzip: {error}") from error
    if len(body) > max_bytes:
        raise too_long(max_bytes)
    if not decompressor.eof or decompressor.unused_data:
        raise invalid("the body is not one complete gzip stream")
    return body


def _written(kind: bytes, parts: Iterable[Message]) -> bytes:
    if kind == PROTO:
        return b"".join(each.SerializeToString() for each in parts)
    return joined_json(map(json_format.MessageToDict, parts), lambda value: json.dumps(value).encode()) + b"\n"


def _error(failure: CallFailed, headers: list[Header]) -> Response:
    error = {"code": _name(failure.code), "message": shortened(failure.details)}
    body = json.dumps(error, ensure_ascii=False).encode("utf-8", "replace") + b"\n"
    status = HTTP_STATUSES[failure.code]
    challenge = [_CHALLENGE] if status == 401 else []
    return Response(status, [(b"content-type", JSON), (b"cache-control", b"no-store"), *challenge, *headers], body)


def _name(code: StatusCode) -> str:
    # Connect uses the American spelling.
    return "canceled" if code is StatusCode.CANCELLED else code.name.lower()
