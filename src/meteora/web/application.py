"""The routes of a port, from paths and methods to handlers.

Rule: each request gets a response, whatever its handler does. The log has the details of an internal error; the client
learns only that there was one.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from typing import Any, Final

from meteora.observability.logs import get_logger
from meteora.web.messages import Request, Response, path_of, text_response
from meteora.web.origins import Origins

Handler = Callable[[Request], Awaitable[Response]]

MAX_REQUESTS: Final = 1024
"""Requests in progress on all connections: this many calls (POST), and this many reads. They have separate limits,
because a node on which calls wait for a leader would otherwise fail its probes."""

MAX_BODIES_BYTES: Final = 64 << 20
"""Bytes of all incomplete requests. The application rejects a request that would exceed them."""

_log = get_logger("web")


class WebApplication:
    """The HTTP service of one port. `max_body_bytes` is the longest body of a request."""

    def __init__(self, max_body_bytes: int, origins: Iterable[str] = ()) -> None:
        """`origins`: other sites' pages that may use this port."""
        self.max_body_bytes = max_body_bytes
        self.origins = Origins(origins)
        self.bodies_bytes = 0
        """Bytes of incomplete requests."""
        self._handlers: dict[str, dict[str, Handler]] = {}
        """Handlers by path and method."""
        self._streams: set[str] = set()
        """Paths whose responses go on until the client disconnects."""
        self._answered = [0, 0]
        """Requests in progress: reads, and calls."""
        self._tasks: set[asyncio.Task[None]] = set()
        self._is_stopping = False

    def add(self, method: str, path: str, handler: Handler, *, is_stream: bool = False) -> None:
        """Register a handler. One for GET answers HEAD as well.

        `is_stream`: the response goes on until the client disconnects, so a client that ends its half of the connection
        has gone.
        """
        self._handlers.setdefault(path, {})[method] = handler
        if is_stream:
            self._streams.add(path)

    def is_stream(self, target: str) -> bool:
        """Return whether the response for a target goes on until the client disconnects."""
        return path_of(target) in self._streams

    def body_bytes(self, method: str, target: str) -> int:
        """Return the longest body that a request may have.

        A body of GET is read and has no effect, because Patroni asks for the version with one.
        """
        return 0 if self._refusal(method, path_of(target)) else self.max_body_bytes

    def too_long(self, method: str, target: str) -> Response:
        """Return the response to a request whose body is longer."""
        limit = self.body_bytes(method, target)
        return self._refusal(method, path_of(target)) or text_response(
            413, f"request body is too large: the limit is {limit} bytes"
        )

    def take_in(self, count: int) -> bool:
        """Reserve memory for `count` bytes of a body, and return whether there is enough. `let_go` frees it."""
        if self.bodies_bytes + count > MAX_BODIES_BYTES:
            return False
        self.bodies_bytes += count
        return True

    def let_go(self, count: int) -> None:
        """Free the memory of `count` bytes, whose request is complete or was dropped."""
        self.bodies_bytes -= count

    async def respond(self, request: Request) -> Response:
        """Return the response to a request. Never raise, unless the caller is cancelled."""
        response = await self._respond(request)
        if self.origins.allow(request):
            response.headers = [*response.headers, *self.origins.headers(request)]
        return response

    async def _respond(self, request: Request) -> Response:
        is_call = request.method == "POST"
        self._answered[is_call] += 1
        try:
            return await self._find(request, self._answered[is_call])(request)
        except asyncio.CancelledError:
            task = asyncio.current_task()
            if task is not None and task.cancelling():
                raise
            return text_response(503, "the request was cancelled by the server")
        except Exception:  # noqa: BLE001  the client gets a response to any error
            _log.exception("request failed", method=request.method, path=request.path)
            return text_response(500, "internal error: see the node's log")
        finally:
            self._answered[is_call] -= 1

    def _find(self, request: Request, count: int) -> Handler:
        """Return the handler of a request, or one that rejects it, with `count` requests in progress."""
        if self._is_stopping:
            return _constant(text_response(503, "the server is stopping"))
        if count > MAX_REQUESTS:
            return _constant(text_response(503, f"more than {MAX_REQUESTS} requests at a time: try again later"))
        if request.method == "OPTIONS" and request.path in self._handlers and self.origins.allow(request):
            return _constant(self.origins.preflight(request))
        refusal = self._refusal(request.method, request.path)
        return _constant(refusal) if refusal else self._handlers[request.path][_asked(request.method)]

    def _refusal(self, method: str, path: str) -> Response | None:
        """Return the response to a request that has no handler; None if it has one."""
        handlers = self._handlers.get(path)
        if handlers is None:
            return text_response(404, "there is no such page")
        if _asked(method) not in handlers:
            allowed = ", ".join(sorted({*handlers, *(["HEAD"] if "GET" in handlers else [])}))
            return text_response(405, f"this path accepts only {allowed}", (b"allow", allowed.encode()))
        return None

    # Tasks

    def run(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Run the task that answers one request. The caller cancels it if the client disconnects."""
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._ended)
        return task

    def _ended(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and (error := task.exception()) is not None:
            _log.error("request got no response", cause=repr(error))

    def stop(self) -> None:
        """Reject further requests."""
        self._is_stopping = True

    async def wait_for_end(self) -> None:
        """Wait until all requests have ended. Call it after all connections have ended."""
        while self._tasks:
            await asyncio.wait(self._tasks)


def crowded() -> Response:
    """Return the response to a request whose body exceeds the memory for incomplete requests."""
    return text_response(503, "too many incomplete requests: try again later")


def _asked(method: str) -> str:
    return "GET" if method == "HEAD" else method


def _constant(response: Response) -> Handler:
    async def answer(_: Request) -> Response:
        return response

    return answer
