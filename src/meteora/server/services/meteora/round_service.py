"""`meteora.round.RoundService`: lets programs that change the same keys share a commit. All is on the fast path."""

from functools import partial
from itertools import count

from meteora.errors import NotApplied
from meteora.pb.etcd import round_pb2
from meteora.rpc.host import Step, Wait
from meteora.server.requests.request import MustWait, Request
from meteora.server.services.etcd.kv import KvService
from meteora.server.services.meteora.rounds import Rounds
from meteora.state.keyspace.transaction import prefix_range
from meteora.state.users import Access


class RoundService:
    """Serves the rounds of one node. Clients prefer the leader, and so meet there."""

    def __init__(self, kv: KvService) -> None:
        self._transact = kv.Txn
        self._rounds: dict[bytes, Rounds] = {}
        self._numbers = count(1)

    def Enter(self, message: bytes, request: Request) -> Step:  # noqa: N802  the name in the proto
        """Wait for the ticket of a prefix."""
        asked = round_pb2.EnterReq.FromString(message)
        prefix = asked.prefix
        request.admit_read(serializable=False)
        _ensure_may(request, prefix)
        if prefix not in self._rounds:
            self._rounds[prefix] = Rounds(prefix, self._numbers, partial(self._rounds.pop, prefix))
        return Wait(self._rounds[prefix].enter(request.deadline, is_alone=asked.alone), partial(_admitted, request))

    def Commit(self, message: bytes, request: Request) -> Step:  # noqa: N802
        """Apply a transaction at the end of its round; at once if its ticket has ended."""
        asked, request_id = round_pb2.CommitReq.FromString(message), request.request_id()
        transaction, is_retry = asked.transaction, request_id is not None and request_id.retry
        request.admit_write(is_retry)
        rounds = self._held(asked.ticket, request)
        if rounds is not None and not is_retry:
            return rounds.hold(transaction, partial(self._propose, transaction.SerializeToString(), request))
        if rounds is not None:
            rounds.pass_on()
        return self._transact(transaction.SerializeToString(), request)

    def Leave(self, message: bytes, request: Request) -> Step:  # noqa: N802
        """Pass a ticket on."""
        request.admit_read(serializable=True)
        if rounds := self._held(round_pb2.Ticket.FromString(message), request):
            rounds.pass_on()
        return b""

    def _held(self, ticket: round_pb2.Ticket, request: Request) -> Rounds | None:
        """Return the rounds that a ticket is valid for."""
        _ensure_may(request, ticket.prefix)
        rounds = self._rounds.get(ticket.prefix)
        return rounds if rounds is not None and rounds.is_held_by(ticket.number) else None

    def _propose(self, transaction: bytes, request: Request) -> Step:
        try:
            return self._transact(transaction, request)
        except MustWait:
            raise NotApplied("the node or the login was no longer ready after the round: nothing was done") from None


def _ensure_may(request: Request, prefix: bytes) -> None:
    """Reject a caller that may not see the writes of the others, or has no reason to hold them up."""
    request.ensure_may(Access.READWRITE, *prefix_range(prefix))


def _admitted(request: Request, reply: round_pb2.EnterReply) -> Step:
    if request.have_users_changed and reply.HasField("ticket"):
        _ensure_may(request, reply.ticket.prefix)
    return reply.SerializeToString()
