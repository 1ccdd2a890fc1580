"""Clients that change a few keys and undo their changes, and the reference model for undo.

Only these clients write these keys, and each of their transactions puts a new value. Any other revision of the keys is
therefore a lease expiry, a lease revocation or an undo. A successful undo must apply all writes of a submitted plan, to
keys unchanged since the plan.
"""

import asyncio
from collections.abc import Mapping
from typing import Final, NoReturn

from meteora.client.core.outcome import AttemptOutcome, Failure
from meteora.pb import history_pb2
from meteora.pb.etcd import rpc_pb2
from meteora.testing.answers import Answers
from meteora.testing.api import Apis
from meteora.testing.etcd_clients import EtcdClient
from meteora.testing.keyspace import Model
from meteora.testing.replay import Replay

PREFIXES: Final = (b"undo/", b"undo/a")
KEYS: Final = (b"undo/a", b"undo/a\x00", b"undo/ab", b"undo/b", b"undo/c")

ASK_SECONDS: Final = (0.0, 0.0, 0.5)
"""Choices for the seconds between a plan and its undo."""

_SKIPPED: Final = (history_pb2.LEASED, history_pb2.CHANGED)


def model_plan(model: Model, request: history_pb2.UndoReq) -> list[history_pb2.Step]:
    """Return the plan for a request, made at its `planned_at`."""
    then, now = model.history[request.to_revision or request.revision - 1], model.history[request.planned_at]
    in_prefix = [key for key in {*then, *now} if key.startswith(request.prefix)]
    steps = []
    for key in sorted(model.changed_keys[request.revision] if request.revision else in_prefix):
        old, new = then.get(key), now.get(key)
        if (old and (old.value, old.lease)) == (new and (new.value, new.lease)):
            continue
        if (old and old.lease) or (new and new.lease):
            steps.append(history_pb2.Step(key=key, action="LEASED"))
        elif request.revision and _is_changed(model, key, request.revision, request.planned_at):
            steps.append(history_pb2.Step(key=key, action="CHANGED"))
        elif old:
            steps.append(history_pb2.Step(key=key, action="REVERT" if new else "CREATE", value_bytes=len(old.value)))
        else:
            steps.append(history_pb2.Step(key=key, action="DELETE"))
    return steps


def _is_changed(model: Model, key: bytes, after: int, until: int) -> bool:
    return any(key in keys for revision, keys in model.changed_keys.items() if after < revision <= until)


class Undos:
    """A checker for the plans and undos in one cluster."""

    def __init__(self, replay: Replay) -> None:
        self._replay = replay
        self.first_revision = replay.revision
        self._done: dict[int, history_pb2.UndoReq] = {}
        """The acknowledged undos, by the revision that each created."""
        self._unknown: list[history_pb2.UndoReq] = []

    @property
    def _model(self) -> Model:
        assert self._replay.model is not None
        return self._replay.model

    def check_plan(self, request: history_pb2.UndoReq, reply: history_pb2.PlanUndoReply, known_revision: int) -> None:
        """Check a plan against the model. `known_revision` is the latest revision at the time of the request."""
        if not known_revision <= reply.planned_at <= self._replay.revision:
            self._fail(f"revision {known_revision} existed before the plan {reply}")
        if list(reply.steps) != (expected := model_plan(self._model, request)):
            self._fail(f"the plan for {request} is {reply}, but the model's plan is {expected}")

    def check_undo(self, request: history_pb2.UndoReq, reply: history_pb2.UndoReply | Failure) -> None:
        """Check the outcome of an undo."""
        if isinstance(reply, Failure):
            if reply.outcome is AttemptOutcome.UNKNOWN:
                self._unknown.append(request)
        elif reply.revision:
            if self._done.setdefault(reply.revision, request) is not request or not self._made(request, reply.revision):
                self._fail(f"revision {reply.revision} is not the result of {request}")
            self._replay.undos += 1
        else:
            values, latest = self._values(request), self._replay.revision
            changed = {key for key in values if _is_changed(self._model, key, request.planned_at, latest)}
            if not changed.issuperset(reply.conflicts) or bool(values) != bool(reply.conflicts):
                self._fail(
                    f"{request} reported the conflicts {reply.conflicts}, but the keys changed since the plan are "
                    f"{changed}"
                )

    def check_revisions(self) -> None:
        """Check the final history: each unacknowledged undo revision must match a request with an unknown outcome."""
        model, values = self._replay.model, set[bytes]()
        for revision in model.changed_keys if model else ():
            changes = [each for each in self._model.changes(revision) if each.key in KEYS]
            written = {new.value for _, new, _ in changes if new} - values
            values |= written
            is_end_of_lease = all(old and old.lease and not new for _, new, old in changes)
            if revision <= self.first_revision or written or is_end_of_lease or revision in self._done:
                continue
            if not any(self._made(request, revision) for request in self._unknown):
                self._fail(f"revision {revision} matches no undo with an unknown outcome: {changes}")

    def _values(self, request: history_pb2.UndoReq) -> Mapping[bytes, bytes | None]:
        """Return the value that an undo writes to each key, or None for a key that it deletes."""
        then = self._model.history[request.to_revision or request.revision - 1]
        keys = (step.key for step in model_plan(self._model, request) if step.action not in _SKIPPED)
        return {key: then[key].value if key in then else None for key in keys}

    def _made(self, request: history_pb2.UndoReq, revision: int) -> bool:
        """Return whether a revision applies exactly this undo, to keys that were unchanged since the plan."""
        changes = list(self._model.changes(revision))
        is_as_planned = revision > request.planned_at and not any(
            _is_changed(self._model, key, request.planned_at, revision - 1) or (new and new.lease)
            for key, new, _ in changes
        )
        return is_as_planned and {key: new and new.value for key, new, _ in changes} == self._values(request)

    def _fail(self, what: str) -> NoReturn:
        self._replay.fail("an undo applies its plan atomically", what)


class UndoClient(EtcdClient):
    """A client that undoes its own revisions, and reverts shared key prefixes to earlier revisions."""

    def __init__(self, apis: Apis, number: int, answers: Answers, undos: Undos) -> None:
        super().__init__(apis, number, answers)
        self._undos = undos
        self._actions = {self._change: 4, self._undo: 4, self._use_lease: 1}

    async def _change(self) -> None:
        random = self._random
        first, *others = random.sample(KEYS, random.randint(1, len(KEYS)))
        request = rpc_pb2.TxnRequest()
        for key in (first, *others):
            if key == first or random.random() < 0.5:
                put = self._requests.put(key, is_plain=True)
                # Keep values unique: after a restore, the clients' counters restart but the old values remain.
                put.value += b"%d" % self._undos.first_revision
                request.success.add(request_put=put)
            else:
                request.success.add(request_delete_range=rpc_pb2.DeleteRangeRequest(key=key))
        if not isinstance(response := await self._send(request), Failure):
            self._revisions.append(response.header.revision)

    async def _undo(self) -> None:
        if not self._revisions:
            return
        random, known_revision = self._random, self._cluster.keyspace.revision
        revision = random.choice(list(self._revisions)[-3:])
        of_prefix = history_pb2.UndoReq(prefix=random.choice(PREFIXES), to_revision=revision)
        request = random.choice((history_pb2.UndoReq(revision=revision), of_prefix))
        if isinstance(plan := await self._send(request), Failure):
            return
        request.planned_at = plan.planned_at
        self._undos.check_plan(request, plan, known_revision)
        await asyncio.sleep(random.choice(ASK_SECONDS))
        reply = await self._send(request)
        self._undos.check_undo(request, reply)
        if not isinstance(reply, Failure) and reply.revision:
            self._revisions.append(reply.revision)
