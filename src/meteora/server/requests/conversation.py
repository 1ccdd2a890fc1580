"""The request policy for bidirectional streams whose handlers need no asyncio task."""

from collections.abc import Callable

from meteora.raft.errors import ensure
from meteora.rpc.host import Call, Duplex
from meteora.server.requests.gate import TokenUse
from meteora.server.requests.long_calls import LongCalls, Slots
from meteora.server.requests.methods import Needs, Rpc
from meteora.server.requests.policy import Policy
from meteora.server.requests.request import Request


class Conversation(Duplex):
    """Base class for a bidirectional stream's handler. It manages the call's slot and its use of the auth token."""

    def __init__(self, request: Request) -> None:
        Duplex.__init__(self)
        self.request = request
        self.slots: Slots | None = None
        self._token: TokenUse | None = None
        self._has_begun = False

    async def begin(self) -> None:
        """Set up the service's state after the call is admitted."""
        raise NotImplementedError

    def end(self) -> None:
        """Clean up the service's state. Called only if `begin` succeeded."""
        raise NotImplementedError

    async def open(self) -> None:
        """Admit the call."""
        request = self.request
        if self.slots is not None:
            self.slots.take()
        await request.admit()
        self._token = request.using_token()
        await self.begin()
        self._has_begun = True
        ensure(
            request.is_identified or request.rpc.needs is not Needs.KEYS,
            "a stream opened without identifying its caller",
        )

    def close(self, error: BaseException | None) -> None:
        """Release the call's resources, finish its request record, and raise the gRPC status if `error` has one."""
        if self.slots is not None:
            self.slots.close()
        if self._token is not None:
            self._token.close()
        if self._has_begun:
            self.end()
        self.request.end(error, 0)
        if isinstance(error, Exception):
            self.request.rpc.raise_status(error, self.request.metadata)


def converse(
    policy: Policy, rpc: Rpc, long_calls: LongCalls | None, handler: Callable[[Call, Request], Conversation], call: Call
) -> Conversation:
    """Return the handler of a new call."""
    request = Request(policy, rpc, call.metadata, call.time_remaining(), call.stream)
    request.may_outlast_token = True
    conversation = handler(call, request)
    if long_calls is not None and rpc.share is not None:
        conversation.slots = Slots(long_calls, rpc.share, call.stream)
    return conversation
