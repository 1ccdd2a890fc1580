"""Converts another store's keys and events into commands for this cluster's log."""

from itertools import groupby
from typing import Final

from meteora.errors import ChangeRefused, InvalidRequest
from meteora.pb.etcd import copy_pb2, kv_pb2
from meteora.state.keyspace.copying import CopiedKeys, CopiedPair, CopiedRevisions
from meteora.state.keyspace.effects import Refusal
from meteora.state.keyspace.transaction import Delete, Put, Transaction

_REFUSAL_MESSAGES: Final = {
    Refusal.OTHER_REVISION: "only an empty cluster can become a copy, and no other program may write to it",
    Refusal.NO_LEASE: "a key has a lease that this cluster does not have",
}


def copied_of(request: copy_pb2.CopyReq) -> CopiedKeys | CopiedRevisions:
    """Return the keys or the revisions in a request. Raises `InvalidRequest`."""
    copied = _revisions(request) if request.events else _keys(request)
    if problem := copied.problem():
        raise InvalidRequest(problem)
    return copied


def _keys(request: copy_pb2.CopyReq) -> CopiedKeys:
    pairs = (
        CopiedPair(each.key, each.value, each.mod_revision, each.create_revision, each.version, each.lease)
        for each in request.keys
    )
    return CopiedKeys(request.revision, tuple(pairs))


def _revisions(request: copy_pb2.CopyReq) -> CopiedRevisions:
    if request.keys:
        raise InvalidRequest("keys and events must be copied in separate calls")
    revisions = [
        (revision, Transaction((), tuple(map(_change, events)), ()))
        for revision, events in groupby(request.events, lambda event: event.kv.mod_revision)
    ]
    first_revision = revisions[0][0]
    if [revision for revision, _ in revisions] != list(range(first_revision, first_revision + len(revisions))):
        raise InvalidRequest("the events must have consecutive revisions")
    return CopiedRevisions(first_revision, tuple(transaction for _, transaction in revisions))


def _change(event: kv_pb2.Event) -> Put | Delete:
    pair = event.kv
    return Delete(pair.key) if event.type == kv_pb2.Event.DELETE else Put(pair.key, pair.value, pair.lease)


def refused(refusal: Refusal, revision: int) -> ChangeRefused:
    """Return the error for a copy request that the cluster rejected at `revision`."""
    return ChangeRefused(f"the cluster is at revision {revision}: {_REFUSAL_MESSAGES[refusal]}")
