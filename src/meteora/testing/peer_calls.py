"""Simulated gRPC channels for unary peer calls: Join, Meet, UsersTurn and ChangeConfig."""

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, NoReturn, Self, cast

import grpc

from meteora.errors import RequestError
from meteora.features import OWN_RELEASE
from meteora.pb import peer_pb2, raft_pb2
from meteora.server.access.own_turn import answer_turn
from meteora.server.requests.call import FORWARDED_KEY, OwnCall
from meteora.server.requests.errors import OUTCOME_KEY, failure_of
from meteora.testing.network import ConnectionRefused
from meteora.transport.dialler import Dialler

if TYPE_CHECKING:
    from meteora.testing.cluster import Machine

_CODES = {code.value[0]: code for code in grpc.StatusCode}


class SimulatedDialler(Dialler):
    """A dialler that opens channels over the simulated network."""

    def __init__(self, machine: "Machine") -> None:
        super().__init__()
        self._machine = machine

    def open_channel(self, address: str) -> grpc.aio.Channel:
        """Return a simulated channel to `address`."""
        return cast("grpc.aio.Channel", _Channel(self._machine, address))


class _Channel:
    """The subset of a gRPC channel that the stubs need for unary calls."""

    def __init__(self, machine: "Machine", address: str) -> None:
        self._machine = machine
        self._address = address

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        pass

    async def close(self) -> None:
        pass

    def unary_unary(self, path: str, **_options: object) -> Callable[..., Awaitable[Any]]:
        return partial(self._call, path.rpartition("/")[2])

    stream_unary = stream_stream = unary_unary

    async def _call(self, method: str, request: Any, *, timeout: float, metadata: Sequence[Any] = ()) -> Any:  # noqa: ASYNC109  gRPC's name
        machine, address = self._machine, self._address
        # Copy the request, because the receiver may modify it.
        serve = partial(_serve, method, type(request).FromString(request.SerializeToString()), timeout, dict(metadata))
        neighbour = machine.neighbour
        assert machine.process is not None
        try:
            if neighbour is not None and neighbour.raft_address == address:
                return await serve(neighbour)
            return await machine.cluster.call(machine.process, machine.raft_address, address, serve, timeout)
        except ConnectionRefused:
            raise _failure(grpc.StatusCode.UNAVAILABLE, "can't connect") from None
        except TimeoutError:
            raise _failure(grpc.StatusCode.DEADLINE_EXCEEDED, "Deadline Exceeded") from None
        except _Aborted as error:
            raise _failure(error.code, str(error)) from None
        except RequestError as error:
            failure = failure_of(error)
            raise _failure(_CODES[failure.code], failure.message, (OUTCOME_KEY, failure.outcome)) from None


async def _serve(method: str, request: Any, seconds: float, metadata: dict[str, str], machine: "Machine") -> Any:
    if isinstance(request, peer_pb2.UsersTurnReq):
        if machine.node is None or machine.release != OWN_RELEASE:
            raise _Aborted(grpc.StatusCode.UNIMPLEMENTED, "Method not found")
        return await answer_turn(machine.node, request)
    if machine.newcomer is not None:
        return await getattr(machine.newcomer, method)(request, _Context())
    membership = machine.membership()
    call = OwnCall(machine.cluster.loop.time() + seconds, was_forwarded=FORWARDED_KEY in metadata)
    if isinstance(request, peer_pb2.MeetReq):
        return membership.introduction(request, machine.directory.instance_id)
    if isinstance(request, peer_pb2.JoinReq):
        return await membership.join(request, call)
    return raft_pb2.ChangeReply(state=await membership.change(request, call))


class _Aborted(RequestError):
    """The error from a node that has no cluster or does not implement the method."""

    def __init__(self, code: grpc.StatusCode, details: str) -> None:
        super().__init__(details)
        self.code = code


class _Context:
    """The subset of a gRPC context that `Newcomer` needs."""

    async def abort(self, code: grpc.StatusCode, details: str) -> NoReturn:
        raise _Aborted(code, details)


def _failure(code: grpc.StatusCode, details: str, *metadata: tuple[str, str]) -> grpc.aio.AioRpcError:
    return grpc.aio.AioRpcError(code, grpc.aio.Metadata(), grpc.aio.Metadata(*metadata), details)
