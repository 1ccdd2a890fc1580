"""Per-request records, and the journal that dispatches them.

Rules:

- Recording must be cheap: a service stores references, and the consumers do the formatting.
- Output derived from a record must not contain a key's value, a password or a token.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from google.protobuf.message import DecodeError

from meteora.addresses import Address
from meteora.errors import OutcomeUnknown, PermissionDenied, RequestError, Unauthenticated
from meteora.escapes import readable
from meteora.observability.logs import get_logger
from meteora.rpc.host import Remote
from meteora.server.requests.methods import Rpc
from meteora.state.keyspace.effects import Effect
from meteora.state.keyspace.query import Query
from meteora.state.keyspace.transaction import Delete, Put, Read, Transaction, parts_of, taken
from meteora.state.result import WriteResult
from meteora.tls import PeerCertificate

LARGE_DELETE_KEYS: Final = 100
"""Number of deleted keys at or above which the server log reports a large delete."""

SLOW_SECONDS: Final = 0.5
"""Minimum duration in seconds for a request to be logged as slow."""

LOGGED_AGAIN_SECONDS: Final = 10.0
"""Seconds in which slow requests are logged at most once per host, user and method."""

MAX_LOGGED: Final = 1_000
"""Maximum number of rate-limited log lines per window."""

SHOWN_KEY_BYTES: Final = 256
"""Maximum bytes of a key shown in a warning about a slow request or a large delete."""

_log = get_logger("requests")


class Named:
    """A key or range that a request accesses."""

    def __init__(self, verb: str, key: bytes, end: bytes = b"") -> None:
        self.verb = verb
        """One of get, put and delete."""
        self.key = key
        self.end = end


class Record:
    """One request, one operation of a batch, or one message of a stream."""

    def __init__(self, journal: "Journal", rpc: Rpc, remote: Remote, began_at: float) -> None:
        self.journal = journal
        self.rpc = rpc
        self.remote = remote
        self.began_at = began_at
        """Arrival time on the event loop's clock."""
        self.ended_at = began_at
        self.user = ""
        """The user that the caller authenticated as, even if the request then invalidated its token."""
        self.is_audited = rpc.is_audited
        self.awaits_admission = False
        """Whether an auth or leader check is pending. A request that ends in this state had no effect."""
        self.is_from_peer = False
        """Whether the request arrived on the Raft port."""
        self.is_forwarded = False
        """Whether another member forwarded the request. That member's record identifies the caller."""
        self.subject: object = None
        """The source of the accessed keys: a `Transaction`, a `Query`, a single key (see `verb`), or None."""
        self.verb = "get"
        self.message: object = None
        """The request message, if the service recorded it, or a tuple of it and its embedded messages."""
        self.response: object = None
        self.size_bytes = 0
        """Bytes counted so far for the request and its response. Not every call counts them."""
        self.effect: Effect | None = None
        self.revision = 0
        """The revision that the request created, or 0 if it created none or this node does not know it."""
        self.error: BaseException | None = None
        self.parts: list[Record] | None = None
        """The records of a batch's operations, if they are tracked."""

    def note_effect(self, effect: Effect) -> None:
        """Record the effect of a transaction or a lease revocation."""
        self.effect = effect
        if effect.changes:
            self.revision = effect.revision

    def note_result(self, result: WriteResult | None) -> None:
        """Record the result of a plain put or delete."""
        if result is not None and (result.replaced is None or result.replaced):
            self.revision = result.revision

    def split(self) -> "Record":
        """Return a separate record for the latest batch operation or stream message."""
        part = Record(self.journal, self.rpc, self.remote, self.began_at)
        part.user, part.verb, part.subject = self.user, self.verb, self.subject
        part.size_bytes, part.error, part.is_audited = self.size_bytes, self.error, self.verb != "get"
        self.size_bytes = 0
        return part

    def count_message(self, key: bytes | None) -> None:
        """Count a stream message as a request if a sampler is active."""
        if self.journal.samplers:
            part = self.split()
            part.subject = key
            self.journal.pass_on(part)

    def identified_user(self) -> str:
        """Return the user to record if `user` is empty. Subclasses can override the empty default."""
        return ""

    def end(self, error: BaseException | None, response_bytes: int) -> None:
        """Finish the record, and pass it to the journal if it may be sampled, audited or logged."""
        journal, effect = self.journal, self.effect
        self.ended_at = journal.now()
        if (
            journal.samplers
            or (self.is_audited and (error is not None or journal.auditor is not None))
            or self.ended_at - self.began_at >= SLOW_SECONDS
            or (effect is not None and effect.changes >= LARGE_DELETE_KEYS)
        ):
            self.user = self.user or self.identified_user()
            self.size_bytes += response_bytes
            self.error = error or self.error
            journal.take(self)
        # Break the reference cycle through the error's traceback.
        self.error = self.parts = None

    def named(self) -> list[Named]:
        """Return the keys of gets, puts and deletes. Without a recorded effect, include all branches."""
        subject = self.subject
        if isinstance(subject, bytes):
            return [Named(self.verb, subject)]
        if isinstance(subject, Query):
            return [Named("get", subject.key, subject.end)]
        if not isinstance(subject, Transaction):
            return []
        named: list[Named] = []
        for each in parts_of(subject) if self.effect is None else _taken(subject, self.effect):
            if isinstance(each, Put):
                named.append(Named("put", each.key))
            elif isinstance(each, Delete):
                named.append(Named("delete", each.key, each.end))
            elif isinstance(each, Read) and each.query is not None:
                named.append(Named("get", each.query.key, each.query.end))
        return named

    def deleted(self, named: list[Named]) -> int:
        """Return the number of keys that a transaction or a lease revocation deleted."""
        count = 0 if self.effect is None else self.effect.changes
        for each in named:
            if count and each.verb == "put":
                count -= 1
        return count

    def outcome(self) -> str:
        """Return ok, denied (unauthenticated or unauthorized), refused (no effect), or unknown."""
        error = self.error
        if error is None or self.revision:
            return "ok"
        if isinstance(error, (Unauthenticated, PermissionDenied)):
            return "denied"
        is_refusal = isinstance(error, (RequestError, DecodeError)) and not isinstance(error, OutcomeUnknown)
        return "refused" if is_refusal or self.awaits_admission else "unknown"

    def caller_fields(self) -> dict[str, str]:
        """Return the caller's user, address and certificate name, omitting empty fields."""
        return caller_fields(self.user, self.remote.peer, self.remote.certificate)


def caller_fields(user: str, peer: tuple[str, int] | None, certificate: PeerCertificate | None) -> dict[str, str]:
    """Return the non-empty caller fields as text. Port 0 is omitted from the address."""
    fields = {
        "user": user,
        "address": "" if peer is None else str(Address(peer[0], peer[1])) if peer[1] else peer[0],
        "certificate": "" if certificate is None else next(iter(certificate.names), ""),
    }
    return {name: value for name, value in fields.items() if value}


def _taken(transaction: Transaction, effect: Effect) -> list[Put | Delete | Read]:
    branches = iter(effect.branches)
    return taken(transaction, lambda _: next(branches, False))


class Journal:
    """The dispatcher of one node's request records to the audit log, the samplers and the server log."""

    def __init__(self) -> None:
        self.now: Callable[[], float] = asyncio.get_running_loop().time
        self.auditor: Callable[[Record], None] | None = None
        """Callback for the records of writes and administrative calls."""
        self.samplers: list[Callable[[Record], None]] = []
        """Callbacks for all records."""
        self._logged: set[object] = set()
        self._logged_until = 0.0

    def take(self, record: Record) -> None:
        """Dispatch the record of a finished request, and log slow requests and large deletes."""
        if record.parts is None:
            self.pass_on(record)
        else:
            for part in record.parts:
                part.ended_at = record.ended_at
                self.pass_on(part)
        if record.error is not None or (record.effect is not None and record.effect.changes >= LARGE_DELETE_KEYS):
            self._log_deletes(record)
        took_seconds = record.ended_at - record.began_at
        if took_seconds >= SLOW_SECONDS and record.rpc.is_brief and self._is_first(record, b""):
            fields = _fields(record, record.named())
            _log.warning("slow request", took_seconds=round(took_seconds, 3), **fields, outcome=record.outcome())

    def pass_on(self, record: Record) -> None:
        """Pass a record to the samplers and, if it is audited, to the audit log."""
        if record.is_audited and self.auditor is not None:
            self.auditor(record)
        for sampler in self.samplers:
            sampler(record)

    def _log_deletes(self, record: Record) -> None:
        named = record.named()
        deletes, count = [each for each in named if each.verb == "delete"], record.deleted(named)
        ranges = [each for each in deletes if each.end]
        if count >= LARGE_DELETE_KEYS:
            fields = _fields(record, ranges or deletes)
            _log.warning("many keys were deleted", deleted=count, revision=record.revision, **fields)
        elif ranges and record.outcome() == "unknown" and self._is_first(record, ranges[0].key[:SHOWN_KEY_BYTES]):
            # The largest deletes can outlast the client's timeout.
            _log.warning("a range may have been deleted", **_fields(record, ranges))

    def _is_first(self, record: Record, key: bytes) -> bool:
        """Return whether the rate limit allows a line. `OnceLog` costs too much when overload slows every request."""
        if record.ended_at >= self._logged_until:
            self._logged, self._logged_until = set(), record.ended_at + LOGGED_AGAIN_SECONDS
        peer, count = record.remote.peer, len(self._logged)
        if count < MAX_LOGGED:
            self._logged.add(("" if peer is None else peer[0], record.user, record.rpc, key))
        return len(self._logged) > count


def log_batch_of_deletes(deleted: list[Record], unknown: list[Record]) -> None:
    """Log a warning if a batch deleted many keys, or may have."""
    if len(deleted) >= LARGE_DELETE_KEYS:
        revisions = [each.revision for each in deleted]
        numbers = {"deleted": len(deleted), "revision": min(revisions), "last_revision": max(revisions)}
        _log.warning("many keys were deleted", **numbers, **_fields(deleted[0], deleted[0].named()))
    elif len(both := deleted + unknown) >= LARGE_DELETE_KEYS:
        _log.warning("many keys may have been deleted", deletes=len(both), **_fields(both[0], both[0].named()))


def _fields(record: Record, named: list[Named]) -> dict[str, str]:
    """Return the log fields for the caller, the method and the first key."""
    fields = {**record.caller_fields(), "call": record.rpc.name}
    for name, key in (("key", named[0].key), ("end", named[0].end)) if named else ():
        if key:
            fields[name] = readable(key[:SHOWN_KEY_BYTES])
    return fields
