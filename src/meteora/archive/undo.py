"""Undo to an earlier state that comes from an archive.

This process builds the plan under the rules and limits of `meteora.state.keyspace.undo`. It compares the archive with
the cluster's current keys, so it works after the cluster has compacted its history. A node checks the plan and applies
it as one revision.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Iterator
from contextlib import closing, suppress
from math import inf
from os.path import commonprefix
from typing import NamedTuple, TypeVar

from meteora.archive.choice import Place, Target, own_place_of, question
from meteora.archive.continuity import Broken, Interrupted, ensure_same_history
from meteora.archive.layout import ArchiveTimeline, Base, moment_text
from meteora.archive.location import Location
from meteora.archive.moment import blocks_after, moment_of
from meteora.archive.precision import match_in, uncertain_events
from meteora.client import Client
from meteora.client.core.arguments import key_text
from meteora.client.core.etcd_methods import HISTORY, LEASE_TIME_TO_LIVE, RANGE, REVERT
from meteora.client.core.methods import MAX_BATCH_BYTES
from meteora.client.core.outcome import AttemptOutcome, Failure
from meteora.client.core.precision import alters_plan
from meteora.client.errors import NotSupported, UndoConflict
from meteora.client.past import UndoPlan, undo_step
from meteora.durations import transfer_seconds
from meteora.errors import ArchiveDamaged, ArchiveRefused, HistoryGone, OutcomeUnknown, PermissionDenied, RequestError
from meteora.migrate.copying import store_of
from meteora.migrate.etcd_store import REQUEST_TIMEOUT_SECONDS, EtcdStore, Warn
from meteora.migrate.targets import in_parts
from meteora.pb import history_pb2
from meteora.pb.etcd import kv_pb2, rpc_pb2
from meteora.state.keyspace.reads import KeyValue
from meteora.state.keyspace.transaction import prefix_range
from meteora.state.keyspace.undo import Action, action_of, ensure_small

_T = TypeVar("_T")


class _Compared(NamedTuple):
    """A key's earlier and current state."""

    key: bytes
    earlier: KeyValue | None
    present: kv_pb2.KeyValue | None
    has_changed: bool = False
    """Whether the key changed again after the revision being undone."""


class ArchiveUndo:
    """One undo: call `plan`, and then `apply`. Both block, and can raise an `ArchiveError` or a `RequestError`."""

    _store: EtcdStore

    def __init__(self, client: Client, location: Location, warn: Warn) -> None:
        self._client = client
        self._location = location
        self._warn = warn
        self._cluster_id = self._planned_at = 0
        self._changes: dict[bytes, history_pb2.Reversal] = {}

    def plan(self, prefix: bytes | None, target: Target) -> UndoPlan:
        """Plan the rollback of `prefix` to `target`. If `prefix` is None, plan the undo of the target revision."""
        return self._run(
            self._plan_revision_undo(int(target.revision)) if prefix is None else self._plan_prefix_undo(prefix, target)
        )

    def apply(self) -> int:
        """Apply the plan and return the new revision. Raise `UndoConflict` if a key to revert has changed since.

        An attempt with an unknown outcome is not retried. A new plan shows whether it was applied.
        """
        return self._run(self._apply())

    def earlier_values(self) -> dict[str, bytes | None]:
        """Return the earlier value of each key that the plan changes; None if the key did not exist."""
        return {key_text(each.key): None if each.deletes else each.value for each in self._changes.values()}

    def _run(self, work: Awaitable[_T]) -> _T:
        async def connected() -> _T:
            self._store = store_of(self._client, self._warn)
            try:
                return await work
            finally:
                await self._store.close()

        return asyncio.run(connected())

    async def _plan_prefix_undo(self, prefix: bytes, target: Target) -> UndoPlan:
        place = await self._place_of(target)
        with moment_of(place, lambda key: key.startswith(prefix), self._warn) as moment:
            await self._begin(place.timeline, prefix_range(prefix)[0])
            is_after_end = moment.revision >= place.timeline.revision and moment.unix_ms < target.unix_ms < inf
            if is_after_end and moment.revision < self._planned_at:
                raise ArchiveRefused(
                    f"the archive has nothing from {moment_text(moment.revision, moment.unix_ms)} up to this time, and "
                    f"may lack writes. To return to that revision, use --to {moment.revision}"
                )
            with closing(moment.pairs()) as earlier:
                plan = await self._plan(self._joined(prefix, earlier), key_text(prefix), moment.revision)
            match = match_in(moment, target.unix_ms)
        for event in uncertain_events(place.timeline, match):
            if event.kv.key.startswith(prefix) and await self._alters_plan(event):
                raise ArchiveRefused(match.refusal("meteora history --from-archive"))
        return plan

    async def _alters_plan(self, event: kv_pb2.Event) -> bool:
        """Return whether undoing to the event's revision would give a different result for its key."""
        key, value = event.kv.key, None if event.type == kv_pb2.Event.DELETE else event.kv.value
        if (change := self._changes.get(key)) is not None:
            return bool(event.kv.lease) or value != (None if change.deletes else change.value)
        if event.kv.lease:
            return False
        present = await self._store.ask(RANGE, rpc_pb2.RangeRequest(key=key, revision=self._planned_at))
        return alters_plan(value, next(iter(present.kvs), None))

    async def _plan_revision_undo(self, revision: int) -> UndoPlan:
        timeline = (await self._place_of(Target(revision))).timeline
        if revision == timeline.bases[0].revision:
            raise ArchiveRefused(
                f"the archive does not contain this point in time: {timeline.folder} has no state before revision "
                f"{revision}"
            )
        events, changed, archived = self._read_from(timeline, revision)
        with moment_of(Place(timeline, revision - 1), events.__contains__, self._warn) as moment:
            earlier = {pair.key: pair for pair in moment.pairs()}
        await self._begin(timeline, min(events))
        deleted = {key for key, is_deleted in events.items() if is_deleted}
        changed |= await self._changed_after(archived, deleted - changed)

        async def compared() -> AsyncIterator[_Compared]:
            for key in sorted(events):
                found = await self._store.ask(RANGE, rpc_pb2.RangeRequest(key=key, revision=self._planned_at))
                present = next(iter(found.kvs), None)
                is_as_left = (present.mod_revision if present else 0) == (0 if key in deleted else revision)
                yield _Compared(key, earlier.get(key), present, key in changed or not is_as_left)

        return await self._plan(compared(), None, revision - 1)

    def _read_from(self, timeline: ArchiveTimeline, revision: int) -> tuple[dict[bytes, bool], set[bytes], int]:
        """Return the revision's keys (True if deleted), the subset that changed later, and the last revision read."""
        events: dict[bytes, bool] = {}
        changed, last = set(), revision - 1
        try:
            for _, block in blocks_after(timeline, Base(revision - 1, 0, 0)):
                for event in block.events():
                    if event.kv.mod_revision == revision:
                        events[event.kv.key] = event.type == kv_pb2.Event.DELETE
                    elif event.kv.mod_revision > revision and event.kv.key in events:
                        changed.add(event.kv.key)
                ensure_small(len(events), 0, revision - 1)
                last = block.facts.revision
        except ArchiveDamaged as error:
            if not events:
                raise
            self._warn(f"{error}. The plan can't tell whether a key was created and deleted again there")
        return events, changed, last

    async def _place_of(self, target: Target) -> Place:
        # Any user may send this request, regardless of key permissions.
        header = (await self._store.ask(LEASE_TIME_TO_LIVE, rpc_pb2.LeaseTimeToLiveRequest())).header
        self._cluster_id = header.cluster_id
        return own_place_of(self._location, target, header.cluster_id, header.revision, self._warn)

    async def _ensure_continued(self, timeline: ArchiveTimeline) -> None:
        """Check that the cluster has not diverged from the timeline, as far as its history and permissions allow."""
        if self._planned_at < timeline.revision:
            raise question("the cluster has lost revisions of its timeline", [timeline])
        try:
            with suppress(HistoryGone, Interrupted, PermissionDenied):
                await ensure_same_history(self._store, timeline)
        except Broken as reason:
            raise question(str(reason), [timeline]) from None

    async def _begin(self, timeline: ArchiveTimeline, key: bytes) -> None:
        """Fix the revision that the plan is based on. The user needs read permission for `key`."""
        header = (await self._store.ask(RANGE, rpc_pb2.RangeRequest(key=key, count_only=True))).header
        if header.cluster_id != self._cluster_id:
            raise ArchiveRefused(f"cluster {header.cluster_id:016x} has replaced {self._cluster_id:016x}")
        self._planned_at = header.revision
        if timeline.cluster_id == self._cluster_id and not self._location.timeline:
            await self._ensure_continued(timeline)

    async def _changed_after(self, revision: int, keys: set[bytes]) -> set[bytes]:
        """Return the subset of `keys` that changed after `revision`, according to the cluster's history."""
        key, end = prefix_range(commonprefix(list(keys)) or b"")  # noqa: RUF071  these are keys, not paths
        request, changed = history_pb2.HistoryReq(key=key, range_end=end), set[bytes]()
        while keys and revision < self._planned_at:
            reply = await self._store.ask(HISTORY, request)
            changed |= keys & {each.key for each in reply.changes if revision < each.revision <= self._planned_at}
            if reply.next.revision <= revision:
                break
            request.before.CopyFrom(reply.next)
        return changed

    async def _joined(self, prefix: bytes, earlier: Iterator[KeyValue]) -> AsyncIterator[_Compared]:
        """Join the earlier and the current keys, yielding each key once in key order."""
        old = next(earlier, None)
        async for page in self._store.pages(self._planned_at, *prefix_range(prefix)):
            for present in page:
                while old is not None and old.key < present.key:
                    yield _Compared(old.key, old, None)
                    old = next(earlier, None)
                if old is not None and old.key == present.key:
                    yield _Compared(old.key, old, present)
                    old = next(earlier, None)
                else:
                    yield _Compared(present.key, None, present)
        while old is not None:
            yield _Compared(old.key, old, None)
            old = next(earlier, None)

    async def _plan(self, keys: AsyncIterator[_Compared], prefix: str | None, to_revision: int) -> UndoPlan:
        steps, size_bytes = [], 0
        async for key, earlier, present, has_changed in keys:
            was = None if earlier is None else (earlier.value, earlier.version.lease)
            now = None if present is None else (present.value, present.lease)
            if was == now:
                continue
            is_leased = any(each[1] for each in (was, now) if each)
            action = action_of(was is not None, now is not None, is_leased=is_leased, has_changed=has_changed)
            value = b""
            if action not in (Action.LEASED, Action.CHANGED):
                value, mod_revision = was[0] if was else b"", present.mod_revision if present else 0
                self._changes[key] = history_pb2.Reversal(
                    key=key, value=value, deletes=was is None, mod_revision=mod_revision
                )
            steps.append(undo_step(history_pb2.Step(key=key, action=action.name, value_bytes=len(value))))
            size_bytes += 2 * len(key) + len(value)
            ensure_small(len(steps), size_bytes, to_revision)
        return UndoPlan(tuple(steps), prefix, to_revision, self._planned_at)

    async def _apply(self) -> int:
        reply = await self._send_changes()
        if self._store.calls.login.is_needed(reply):
            reply = await self._send_changes()
        if not isinstance(reply, history_pb2.UndoReply):
            raise _error_of(reply or Failure(AttemptOutcome.UNKNOWN, "no answer"))
        if reply.conflicts:
            raise UndoConflict([key_text(key) for key in reply.conflicts], self._planned_at)
        return reply.revision

    async def _send_changes(self) -> history_pb2.UndoReply | Failure | None:
        # The read finds a member with a leader, and replaces an expired token.
        await self._store.ask(RANGE, rpc_pb2.RangeRequest(key=next(iter(self._changes)), count_only=True))
        call = await self._store.open(REVERT, history_pb2.RevertReq(), has_more=True)
        reply: history_pb2.UndoReply | Failure | None = call if isinstance(call, Failure) else None
        if not isinstance(call, Failure):
            with closing(call):
                for part in in_parts(([each] for each in self._changes.values()), max_bytes=MAX_BATCH_BYTES):
                    call.send(history_pb2.RevertReq(changes=part))
                call.send(history_pb2.RevertReq(planned_at=self._planned_at))
                upload_seconds = transfer_seconds(sum(each.ByteSize() for each in self._changes.values()))
                reply = await call.next(2 * REQUEST_TIMEOUT_SECONDS + upload_seconds)
        return reply


def _error_of(failure: Failure) -> RequestError:
    if failure.is_unimplemented:
        return NotSupported("the node runs an earlier release, which can't undo from an archive: upgrade it")
    if failure.outcome is AttemptOutcome.UNKNOWN:
        return OutcomeUnknown(f"the undo may have been applied ({failure.reason}): run the command again to check")
    return failure.error(f"nothing was changed: {failure.reason}")
