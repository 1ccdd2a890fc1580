"""The server that services are registered with: each request passes the policy before its handler is called.

Rules:

- A method that `methods` does not name can't be registered.
- A handler gets a `Call` in place of the host's context, and raises its errors: this module ends the call with them.
- A method on the fast path is one function. If the node must wait before it can admit the request, it is called again.
- A method whose callers need access to keys must ask who calls, or its answer is not sent.
"""

import inspect
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import aclosing, nullcontext
from functools import partial
from typing import Any, Final

import grpc
from google.protobuf.message import DecodeError

from meteora.raft.errors import ensure
from meteora.rpc.host import FastMethod, Messages, Parts, RpcServer, finished, remote_of
from meteora.server.activity.record import Rpc
from meteora.server.requests.call import Call, metadata_of
from meteora.server.requests.errors import OTHER_CLUSTER_METADATA
from meteora.server.requests.long_calls import SHARES, LongCalls
from meteora.server.requests.methods import SERVICES, Needs, Service, rpc_of
from meteora.server.requests.policy import Policy
from meteora.server.requests.request import FastEntry, OtherCluster


class PolicyServer:
    """Takes services for a server, and has each of their requests pass the policy."""

    def __init__(
        self, server: RpcServer, policy: Policy, *, takes_members: bool, long_calls: LongCalls | None = None
    ) -> None:
        """`takes_members`: members prove themselves to one another on this server's port."""
        self._server = server
        self._policy = policy
        self._takes_members = takes_members
        self._long_calls = long_calls
        self._services: set[str] = set()
        server.add_generic_rpc_handlers((_Unknown(self._services),))

    def serve(self, add: Callable[[Any, Any], None], service: object) -> None:
        """Serve a service by the function that is generated for it. Its handlers take what `methods` says of them."""
        add(service, self)

    def add_generic_rpc_handlers(self, generic_rpc_handlers: Iterable[grpc.GenericRpcHandler]) -> None:
        """Do nothing: generated code registers the same by `add_registered_method_handlers`, which names it."""

    def add_registered_method_handlers(self, service_name: str, method_handlers: Mapping[str, Any]) -> None:
        """Serve these methods to callers that are what the methods need."""
        service = SERVICES.get(service_name, Service({}))
        self._services.add(service_name)
        for name in method_handlers:
            ensure(name in service.methods, f"no rule says what /{service_name}/{name} needs of its callers")
        fast = {
            name: FastMethod(
                FastEntry(self._policy, rpc_of(service_name, name), handler.unary_unary).begin,
                partial(_explain, service),
            )
            for name, handler in method_handlers.items()
            if name in service.fast
        }
        handlers = {
            name: _handler_of(fast[name]) if name in fast else self._judged(service_name, name, handler)
            for name, handler in method_handlers.items()
        }
        self._server.add_registered_method_handlers(service_name, handlers)
        self._server.add_fast_methods(service_name, fast)

    def _call(self, rpc: Rpc, request: object, context: Any) -> Call:
        call = Call(self._policy, rpc, context, takes_members=self._takes_members)
        call.message = request
        return call

    def _judged(self, service_name: str, method: str, handler: Any) -> Any:
        service = SERVICES[service_name]
        needs = service.methods[method]
        takes_context = method in service.with_context
        share = SHARES.get(method)
        if takes_context and needs is Needs.NOTHING and share is None:
            return handler
        behaviour: Any = handler.unary_unary or handler.unary_stream or handler.stream_unary or handler.stream_stream

        rpc = rpc_of(service_name, method, is_stream=handler.request_streaming or handler.response_streaming)

        async def admitted(call: Call) -> Any:
            """Return what the handler takes beside the request."""
            if share is not None and self._long_calls is not None:
                await self._long_calls.enter(share, call.context)
            await call.admit()
            return call.context if takes_context else call

        def ensure_asked(call: Call) -> None:
            ensure(needs is not Needs.KEYS or call.is_identified, f"{method} answers without asking who calls")

        async def answer(request: Any, context: Any) -> Any:
            try:
                with self._call(rpc, request, context) as call:
                    response = behaviour(request, await admitted(call))
                    response = call.response = await response if inspect.isawaitable(response) else response
            except Exception as error:
                await _explain(service, context, error)
                raise
            ensure_asked(call)
            return response

        async def stream(request: Any, context: Any) -> Any:
            try:
                with self._call(rpc, request, context) as call:
                    argument = await admitted(call)
                    with nullcontext() if takes_context else call.using_token():
                        async with aclosing(behaviour(request, argument)) as responses:
                            async for response in responses:
                                ensure_asked(call)
                                yield response
                                del response  # An idle stream must not keep it.
            except Exception as error:
                await _explain(service, context, error)
                raise

        is_generator = inspect.isasyncgenfunction(behaviour)
        return _FACTORIES[handler.request_streaming, handler.response_streaming](
            stream if is_generator else answer,
            handler.request_deserializer,
            _kept_encoded(handler.response_serializer) if method in service.encoded else handler.response_serializer,
        )


def _handler_of(method: FastMethod) -> "grpc.RpcMethodHandler[Any, Any]":
    """Return the handler for the requests to a fast method that don't arrive on the fast path."""

    async def answer(request: Any, context: Any) -> bytes | Parts:
        # Plain HTTP passes a message that it has made from JSON.
        message = request if isinstance(request, bytes) else request.SerializeToString()
        try:
            metadata, remote = metadata_of(context), remote_of(context)
            return await finished(method.begin(message, metadata, context.time_remaining(), remote))
        except Exception as error:
            await method.explain(context, error)
            raise

    return grpc.unary_unary_rpc_method_handler(answer, bytes, _kept_encoded(bytes))


async def _explain(service: Service, context: Any, error: Exception) -> None:
    """End a call with the status for an error; return if nothing knows the error."""
    if isinstance(error, OtherCluster):
        await context.abort(grpc.StatusCode.UNAVAILABLE, str(error), OTHER_CLUSTER_METADATA)
    if isinstance(error, DecodeError):
        await context.abort(grpc.StatusCode.INTERNAL, f"Exception deserializing request! {error}")
    await service.explain(context, error)


class _Unknown(grpc.GenericRpcHandler):
    """Refuses calls of methods that are not there, in the words of etcd and of other servers in Go."""

    def __init__(self, services: Collection[str]) -> None:
        self._services = services

    def service(self, handler_call_details: grpc.HandlerCallDetails) -> "grpc.RpcMethodHandler[Any, Any]":
        """Return the handler of a method that has none."""
        service, _, method = handler_call_details.method.removeprefix("/").rpartition("/")
        is_known = service in self._services
        what = f"unknown method {method} for service {service}" if is_known else f"unknown service {service}"

        async def refuse(_: Any, context: Any) -> None:
            await context.abort(grpc.StatusCode.UNIMPLEMENTED, what)

        return grpc.stream_stream_rpc_method_handler(refuse)


def _kept_encoded(serialize: Any) -> Any:
    """Serialize those responses that are not encoded."""
    return lambda response: response if isinstance(response, bytes | Parts | Messages) else serialize(response)


_FACTORIES: Final = {
    (False, False): grpc.unary_unary_rpc_method_handler,
    (False, True): grpc.unary_stream_rpc_method_handler,
    (True, False): grpc.stream_unary_rpc_method_handler,
    (True, True): grpc.stream_stream_rpc_method_handler,
}
