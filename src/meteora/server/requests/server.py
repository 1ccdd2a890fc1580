"""The server that services are registered with. It applies the request policy according to the method table.

Rules:

- A method without a row in `methods` can't be registered.
- A handler takes the message and a `Request`, unless its traits specify otherwise. The policy converts known errors to
  statuses.
- The handler of a `Needs.KEYS` method must identify the caller, or its response is not sent.
"""

import inspect
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import aclosing, closing, contextmanager, nullcontext, suppress
from functools import partial
from typing import Any, Final

import grpc

from meteora.errors import NotApplied, Overloaded
from meteora.raft.errors import ensure
from meteora.rpc.host import FastHandler, Messages, Parts, RpcServer, ServerCall, responses_of
from meteora.server.requests.conversation import converse
from meteora.server.requests.etcd_errors import refusal_code
from meteora.server.requests.fast_entry import FastEntry
from meteora.server.requests.long_calls import LongCalls, Slots
from meteora.server.requests.methods import METHODS, Needs, Rpc, Trait, rpc_of
from meteora.server.requests.policy import Policy
from meteora.server.requests.request import Request


class PolicyServer:
    """A wrapper for an `RpcServer` that applies the policy to the requests of its services."""

    def __init__(
        self, server: RpcServer, policy: Policy, *, accepts_members: bool, long_calls: LongCalls | None = None
    ) -> None:
        """`accepts_members`: whether this port accepts a member's proof as a credential."""
        self._server = server
        self._policy = policy
        self._takes_members = accepts_members
        self._long_calls = long_calls
        server.screen_long_requests(self._ensure_login)
        server.refuse_by(refusal_code)

    def serve(self, add: Callable[[Any, Any], None], service: object) -> None:
        """Register a service with its generated `add` function. Its handlers must match their traits in `methods`."""
        add(service, self)

    def add_generic_rpc_handlers(self, generic_rpc_handlers: Iterable[grpc.GenericRpcHandler]) -> None:
        """Do nothing: generated code also passes these handlers, by name, to `add_registered_method_handlers`."""

    def add_registered_method_handlers(self, service_name: str, method_handlers: Mapping[str, Any]) -> None:
        """Register these handlers, wrapped in the policy where their methods need it."""
        rpcs = {name: rpc_of(service_name, name) for name in method_handlers}
        fast = {
            name: FastEntry(self._policy, rpcs[name], handler.unary_unary).serve
            for name, handler in method_handlers.items()
            if Trait.FAST in rpcs[name].traits
        }
        duplex = {
            name: partial(converse, self._policy, rpcs[name], self._long_calls, handler.stream_stream)
            for name, handler in method_handlers.items()
            if Trait.DUPLEX in rpcs[name].traits
        }
        handlers = {}
        for name, handler in method_handlers.items():
            if name in duplex:
                responses = partial(responses_of, duplex[name])
                handlers[name] = _FACTORIES[True, True](responses, handler.request_deserializer, _kept_encoded(bytes))
            else:
                handlers[name] = _in_task(fast[name]) if name in fast else self._with_policy(rpcs[name], handler)
        self._server.add_registered_method_handlers(service_name, handlers)
        self._server.add_fast_methods(service_name, fast)
        self._server.add_duplex_methods(service_name, duplex)

    async def _ensure_login(self, path: str, call: ServerCall) -> None:
        """Check a required login before the host converts the message. Skip the check if catching up fails."""
        rpc = METHODS[path]
        if rpc.needs is Needs.NOTHING or not self._policy.users.is_enabled:
            return
        request = Request(self._policy, rpc, call.metadata, call.time_remaining(), call.stream)
        request.attach(call, accepts_members=self._takes_members)
        try:
            # Only the handler knows the outcome to report if this node can't catch up.
            with suppress(NotApplied, Overloaded):
                await request.identify()
        except Exception as error:
            request.end(error, 0)
            rpc.raise_status(error, call.metadata)
            raise

    @contextmanager
    def _request(self, rpc: Rpc, message: object, call: ServerCall) -> Iterator[Request]:
        """Yield a call's `Request`. On exit, record it for logs and auditing, and convert known errors to statuses."""
        request = Request(self._policy, rpc, call.metadata, call.time_remaining(), call.stream)
        request.attach(call, accepts_members=self._takes_members)
        request.message = message
        share, long_calls = rpc.share, self._long_calls
        slots = None if share is None or long_calls is None else Slots(long_calls, share, call.stream)
        try:
            if slots is not None:
                slots.take()
            yield request
        except BaseException as error:
            request.end(error, 0)
            rpc.raise_status(error, call.metadata)
            raise
        finally:
            if slots is not None:
                slots.close()
        request.end(None, 0)

    def _with_policy(self, rpc: Rpc, handler: Any) -> Any:
        needs, takes_context = rpc.needs, Trait.CONTEXT in rpc.traits
        if takes_context and needs is Needs.NOTHING and rpc.share is None:
            return handler
        behaviour: Any = handler.unary_unary or handler.unary_stream or handler.stream_unary or handler.stream_stream

        def ensure_identified(request: Request) -> None:
            ensure(
                needs is not Needs.KEYS or request.is_identified,
                f"{rpc.method} responded without identifying its caller",
            )

        async def answer(message: Any, call: ServerCall) -> Any:
            with self._request(rpc, message, call) as request:
                await request.admit()
                request.response = await behaviour(message, call if takes_context else request)
            ensure_identified(request)
            return request.response

        async def stream(message: Any, call: ServerCall) -> Any:
            with self._request(rpc, message, call) as request:
                await request.admit()
                with nullcontext() if takes_context else closing(request.using_token()):
                    async with aclosing(behaviour(message, call if takes_context else request)) as responses:
                        async for response in responses:
                            ensure_identified(request)
                            yield response
                            del response  # An idle stream must not keep it in memory.

        is_generator = inspect.isasyncgenfunction(behaviour)
        return _FACTORIES[handler.request_streaming, handler.response_streaming](
            stream if is_generator else answer,
            handler.request_deserializer,
            _kept_encoded(handler.response_serializer),
        )


class Ports:
    """Registers each service on the ports that the method table specifies."""

    def __init__(self, servers: Mapping[Trait, PolicyServer]) -> None:
        self._servers = servers

    def serve(self, add: Callable[[Any, Any], None], service: object) -> None:
        """Register a service with its generated `add` function."""
        add(service, self)

    def add_generic_rpc_handlers(self, generic_rpc_handlers: Iterable[grpc.GenericRpcHandler]) -> None:
        """Do nothing; see `PolicyServer.add_generic_rpc_handlers`."""

    def add_registered_method_handlers(self, service_name: str, method_handlers: Mapping[str, Any]) -> None:
        """Pass these methods to the servers of their ports."""
        for port, server in self._servers.items():
            served = {name: each for name, each in method_handlers.items() if port in rpc_of(service_name, name).traits}
            server.add_registered_method_handlers(service_name, served)


def _in_task(serve: FastHandler) -> Any:
    """Return the handler for the requests to a fast method that don't arrive on the fast path."""

    async def answer(message: Any, call: ServerCall) -> bytes | Parts:
        # The JSON gateway passes a decoded message.
        encoded = message if isinstance(message, bytes) else message.SerializeToString()
        return await serve(encoded, call.metadata, call.time_remaining(), call.stream)

    return _FACTORIES[False, False](answer, bytes, _kept_encoded(bytes))


def _kept_encoded(serialize: Any) -> Any:
    """Wrap a serializer to pass encoded responses through. Handlers encode large and shared responses themselves."""
    return lambda response: response if isinstance(response, bytes | Parts | Messages) else serialize(response)


_FACTORIES: Final[dict[tuple[bool, bool], Callable[..., Any]]] = {
    (False, False): grpc.unary_unary_rpc_method_handler,
    (False, True): grpc.unary_stream_rpc_method_handler,
    (True, False): grpc.stream_unary_rpc_method_handler,
    (True, True): grpc.stream_stream_rpc_method_handler,
}
