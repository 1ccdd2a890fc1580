"""HTTP routing from paths and methods to handlers.

Rule: an `Exception` from a handler becomes a 500 response. Its details are logged, but not sent to the client.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from typing import Any, Final

from meteora.observability.logs import get_logger
from meteora.web.messages import Request, Response, path_of, text_response
from meteora.web.origins import Origins

Handler = Callable[[Request], Awaitable[Response]]

MAX_REQUESTS: Final = 1024
"""Maximum concurrent handler calls per application, counted separately for POST and for other methods.

Otherwise POST requests that are waiting for a leader could make the node fail its health probes.
"""

MAX_BODIES_BYTES: Final = 64 << 20
"""Maximum total bytes of partially received request bodies per application. A request that would exceed this is
rejected.
"""

_log = get_logger("web")


class WebApplication:
    """The HTTP service on one port. `max_body_bytes` is the maximum request body size."""

    def __init__(self, max_body_bytes: int, origins: Iterable[str] = ()) -> None:
        """Create an application without routes. `origins` lists the allowed CORS origins."""
        self.max_body_bytes = max_body_bytes
        self.origins = Origins(origins)
        self.bodies_bytes = 0
        """Total bytes of partially received request bodies."""
        self._handlers: dict[str, dict[str, Handler]] = {}
        """Handlers by path and method."""
        self._streams: set[str] = set()
        """Paths with streaming responses, which may stay open until the client disconnects."""
        self._in_progress = [0, 0]
        """The number of running handlers: non-POST at index 0, and POST at index 1."""
        self._tasks: set[asyncio.Task[None]] = set()
        self._is_stopping = False

    def add(self, method: str, path: str, handler: Handler, *, is_stream: bool = False) -> None:
        """Register a handler. A GET handler also serves HEAD.

        `is_stream` means that the response may stream until the client disconnects. A half-closed HTTP/1.1 connection
        then counts as a disconnect.
        """
        self._handlers.setdefault(path, {})[method] = handler
        if is_stream:
            self._streams.add(path)

    def is_stream(self, target: str) -> bool:
        """Return whether the path of `target` was registered with `is_stream`."""
        return path_of(target) in self._streams

    def body_bytes(self, method: str, target: str) -> int:
        """Return the maximum body size for a request, or 0 if the request has no handler.

        A GET body is read and ignored, because Patroni sends one with its version request.
        """
        return 0 if self._refusal(method, path_of(target)) else self.max_body_bytes

    def too_long(self, method: str, target: str) -> Response:
        """Return the response to a request whose body exceeds `body_bytes`."""
        limit = self.body_bytes(method, target)
        return self._refusal(method, path_of(target)) or text_response(
            413, f"request body is too large: the limit is {limit} bytes"
        )

    def reserve_body(self, count: int) -> bool:
        """Reserve `count` bytes for a request body if they fit, and return whether they did. See `release_body`."""
        if self.bodies_bytes + count > MAX_BODIES_BYTES:
            return False
        self.bodies_bytes += count
        return True

    def release_body(self, count: int) -> None:
        """Release `count` reserved bytes once their request is fully received or dropped."""
        self.bodies_bytes -= count

    async def respond(self, request: Request) -> Response:
        """Return the response to a request. An `Exception` from the handler becomes a 500 response."""
        response = await self._respond(request)
        if self.origins.allow(request):
            response.headers = [*response.headers, *self.origins.headers(request)]
        return response

    async def _respond(self, request: Request) -> Response:
        is_call = request.method == "POST"
        self._in_progress[is_call] += 1
        try:
            return await self._find(request, self._in_progress[is_call])(request)
        except asyncio.CancelledError:
            task = asyncio.current_task()
            if task is not None and task.cancelling():
                raise
            return text_response(503, "the request was cancelled by the server")
        except Exception:  # noqa: BLE001  the client gets a response to any error
            _log.exception("request failed", method=request.method, path=request.path)
            return text_response(500, "internal error: see the node's log")
        finally:
            self._in_progress[is_call] -= 1

    def _find(self, request: Request, count: int) -> Handler:
        """Return the request's handler, or one for a preflight or a rejection. `MAX_REQUESTS` limits `count`."""
        if self._is_stopping:
            return _constant(text_response(503, "the server is stopping"))
        if count > MAX_REQUESTS:
            return _constant(text_response(503, f"more than {MAX_REQUESTS} requests at a time: try again later"))
        if request.method == "OPTIONS" and request.path in self._handlers and self.origins.allow(request):
            return _constant(self.origins.preflight(request))
        refusal = self._refusal(request.method, request.path)
        return _constant(refusal) if refusal else self._handlers[request.path][_handler_method(request.method)]

    def _refusal(self, method: str, path: str) -> Response | None:
        """Return a 404 or 405 response if the request has no handler, and None otherwise."""
        handlers = self._handlers.get(path)
        if handlers is None:
            return text_response(404, "page not found")
        if _handler_method(method) not in handlers:
            allowed = ", ".join(sorted({*handlers, *(["HEAD"] if "GET" in handlers else [])}))
            return text_response(405, f"this path accepts only {allowed}", (b"allow", allowed.encode()))
        return None

    # Tasks

    def run(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Start the task that serves one request. The caller cancels it if the client disconnects."""
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._ended)
        return task

    def _ended(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and (error := task.exception()) is not None:
            _log.error("request task failed", cause=repr(error))

    def stop(self) -> None:
        """Reject further requests."""
        self._is_stopping = True

    async def wait_for_end(self) -> None:
        """Wait until all request tasks have finished. Call this after all connections are closed."""
        while self._tasks:
            await asyncio.wait(self._tasks)


def body_budget_exceeded() -> Response:
    """Return the 503 response for a request whose body would exceed the shared `MAX_BODIES_BYTES` budget."""
    return text_response(503, "too many incomplete requests: try again later")


def _handler_method(method: str) -> str:
    return "GET" if method == "HEAD" else method


def _constant(response: Response) -> Handler:
    async def answer(_: Request) -> Response:
        return response

    return answer
