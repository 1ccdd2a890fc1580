"""Classic mistakes, each a small patch in memory: a simulation that doesn't find them would not find others either.

`python -m tests.simulation.mutants` looks for a seed or a story that shows each, and fails unless all are found.
"""

import asyncio
import sys
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from dataclasses import replace
from functools import cache
from multiprocessing import get_context
from pathlib import Path
from typing import Any, NamedTuple
from unittest.mock import patch

from meteora.client.aio.batching import Batch, Unserved
from meteora.client.aio.fence import AsyncFencedWriter
from meteora.client.aio.writer import AsyncWriter
from meteora.client.core.outcome import Failure
from meteora.errors import DiskFailure, StateDiverged
from meteora.node.disk import snapshot_traffic
from meteora.node.disk import snapshots as node_snapshots
from meteora.node.disk.snapshots import Incoming, IncomingSnapshots
from meteora.node.lease.leases import Leases
from meteora.node.lease.times import LeaseTimes
from meteora.raft import RawNode, core, follower
from meteora.raft.core import Raft
from meteora.raft.entry import Entry
from meteora.raft.errors import RaftError
from meteora.raft.leader import Leader
from meteora.raft.log import Log
from meteora.raft.membership import ConfChange, Configuration
from meteora.raft.message import HardState, Message, MessageKind
from meteora.raft.quorum import VoteResult, joint_committed, joint_vote
from meteora.raft.reads import LeaderLease, PendingReads, ReadRequest
from meteora.raft.snapshot import Snapshot
from meteora.state import snapshots as state_snapshots
from meteora.state.command import Command
from meteora.state.database import StateDatabase
from meteora.state.machine import StateMachine
from meteora.state.records import APPLIED_KEY, State, encode_position, load_state
from meteora.state.result import Applied, Outcome
from meteora.state.sessions import Sessions
from meteora.storage import log_frames, segments
from meteora.storage.fsyncs import Ended, Fsyncs
from meteora.storage.log_frames import Base, Frame, Link
from meteora.storage.log_writer import LogWriter
from meteora.storage.raft_log import RaftLog
from meteora.storage.segment_files import SegmentFile
from meteora.storage.snapshot_files import Manifest
from meteora.testing import simulation
from meteora.testing.history import History
from meteora.testing.invariants import Invariants, Violation
from meteora.testing.linearizability import check_history
from meteora.testing.log_files import BlockFile
from meteora.testing.replay import Replay
from meteora.testing.runs import log_unexpected_errors
from meteora.testing.simulation import Simulation
from tests.simulation.bad_day_mutants import BAD_DAY_MUTANTS
from tests.simulation.directed import DIRECTED
from tests.simulation.directory_mutants import DIRECTORY_MUTANTS
from tests.simulation.keyspace_mutants import KEYSPACE_MUTANTS
from tests.simulation.late_mutants import LATE_MUTANTS
from tests.simulation.patches import Mutant, instead
from tests.simulation.recipe_mutants import RECIPE_MUTANTS, RECIPE_STORIES
from tests.simulation.request_mutants import REQUEST_MUTANTS
from tests.simulation.slow_links import SLOW_LINK_MUTANTS
from tests.simulation.telling import tell
from tests.simulation.undo_mutants import UNDO_MUTANTS

MAX_SEEDS = 200
VIRTUAL_SECONDS = 30.0

WORKERS = 2
"""Mistakes that are looked for at a time, each in a process of its own."""


def _not_waiting_for_the_disk(kind: MessageKind) -> Mutant:
    return instead(core, "SENT_AFTER_PERSIST", core.SENT_AFTER_PERSIST - {kind})


def _votes_for_anybody(raft: Raft, message: Message) -> None:
    """As the original, without a look at the vote it gave before."""
    before, raft.vote, leader_id, raft.leader_id = raft.vote, 0, raft.leader_id, 0
    _handle_vote_request(raft, message)
    raft.vote, raft.leader_id = raft.vote or before, leader_id


_handle_vote_request = Raft._handle_vote_request


def _commits_by_counting_alone(leader: Leader) -> bool:
    raft = leader._raft
    index = raft.configuration.committed({peer: progress.match for peer, progress in leader.progress.items()})
    if index <= raft.log.committed:
        return False
    raft.log.commit_to(index)
    for request in leader._take_early_reads():
        leader.read_index(request)
    return True


def _counts_itself_at_once(leader: Leader, entries: Sequence[Entry]) -> None:
    _append(leader, entries)
    leader.progress[leader._raft.node_id].acknowledged(leader._raft.log.last_index)


_append = Leader._append


def _confirms_without_a_quorum(reads: PendingReads, configuration: Configuration) -> list[tuple[ReadRequest, int]]:
    done = [(request, index) for request, (_, index) in reads._waiting.items()]
    reads._waiting.clear()
    return done


def _reads_before_its_first_commit(leader: Leader, request: ReadRequest) -> None:
    raft = leader._raft
    leader._reads.add(request, raft.log.committed)
    leader._reads.acknowledge(leader._reads.context, raft.node_id)
    leader._release_reads()
    if len(leader._reads):
        leader.broadcast_heartbeat(leader._reads.context)


def _cuts_off_what_matches(log: Log, index: int, term: int, entries: Sequence[Entry]) -> int | None:
    if not log.matches(index, term):
        return None
    new = [entry for entry in entries if entry.index > log.committed]
    log.append(new)
    return index + len(entries)


def _tells_everybody_its_commit(leader: Leader, context: bytes) -> None:
    for peer in leader.replication.peers():
        leader._raft.send(MessageKind.HEARTBEAT, peer, commit=leader._raft.log.committed, context=context)


def _joins_the_round_under_way(reads: PendingReads, request: ReadRequest, index: int) -> None:
    if reads._waiting and request not in reads._waiting:
        reads._waiting[request] = (reads._round, index)
    else:
        _add_read(reads, request, index)


_add_read = PendingReads.add


def _counts_from_the_answer(lease: LeaderLease, context: bytes, voter: int) -> None:
    lease._promised[voter] = lease._now


@contextmanager
def _without_the_old_voters() -> Iterator[None]:
    with ExitStack() as patches:
        patches.enter_context(
            patch.object(
                Configuration, "committed", lambda self, matched: joint_committed(self.voters, frozenset(), matched)
            )
        )
        patches.enter_context(
            patch.object(Configuration, "vote_result", lambda self, votes: joint_vote(self.voters, frozenset(), votes))
        )
        yield


def _forgets_that_it_has_forgotten(sessions: Sessions) -> None:
    _drop(sessions)
    sessions._ever_dropped = False


_drop = Sessions._drop_least_recently_used


def _counts_learners(configuration: Configuration, matched: Any) -> int:
    return joint_committed(configuration.voters | configuration.learners, configuration.outgoing, matched)


def _lets_learners_vote(configuration: Configuration, votes: Any) -> VoteResult:
    return joint_vote(configuration.voters | configuration.learners, configuration.outgoing, votes)


@contextmanager
def _learners_in_the_quorum() -> Iterator[None]:
    with ExitStack() as patches:
        patches.enter_context(patch.object(Configuration, "committed", _counts_learners))
        patches.enter_context(patch.object(Configuration, "vote_result", _lets_learners_vote))
        yield


def _removes_nobody(configuration: Configuration, change: ConfChange) -> Configuration:
    after = _after(configuration, change)
    return after if after.voters >= configuration.voters else configuration


_after = Configuration.after


@contextmanager
def _changes_that_do_not_wait() -> Iterator[None]:
    with ExitStack() as patches:
        patches.enter_context(patch.object(RawNode, "has_pending_change", False))
        patches.enter_context(
            patch.object(Leader, "check_conf_change", lambda leader, change: leader._raft.configuration.after(change))
        )
        yield


def _applies_every_retry(sessions: Sessions, command: Command) -> Outcome:
    _judge(sessions, command)
    return Outcome.APPLIED


_judge = Sessions.judge


def _position_apart_from_the_data(machine: StateMachine, batch: Any, entries: Sequence[Entry]) -> None:
    """The data first, and the applied index with the batch after it: etcd's mistake in 3.5."""
    last = entries[-1]
    machine.database.rocks.write(batch)
    position = machine.database.new_batch()
    position.put(APPLIED_KEY, encode_position(machine.applied_index, machine.applied_term))
    _write(machine, position, entries)
    assert machine.applied_index == last.index


_write = StateMachine._write


def _answers_before_the_sync(fsyncs: Fsyncs, ended: Ended, file: SegmentFile, offset: int, data: bytes) -> None:
    file.write(offset, data)
    asyncio.get_running_loop().call_soon(ended, None)


def _syncs_again_after_a_failure(file: BlockFile) -> None:
    try:
        _sync(file)
    except DiskFailure:
        _sync(file)


_sync = BlockFile.sync


def _encodes_without_the_frame_before(before: Link, *arguments: Any) -> tuple[Link, bytes]:
    return _encode_frame(before._replace(checksum=0), *arguments)


def _takes_any_whole_frame(before: Link, segment: memoryview, offset: int) -> Frame | None:
    number = int.from_bytes(segment[offset + 8 : offset + 16])
    return _decode_frame(Link(number - 1), segment, offset) if number else None


_encode_frame, _decode_frame = log_frames.encode_frame, log_frames._decode_frame


@contextmanager
def _frames_that_follow_from_nothing() -> Iterator[None]:
    with ExitStack() as patches:
        patches.enter_context(patch.object(segments, "encode_frame", _encodes_without_the_frame_before))
        patches.enter_context(patch.object(log_frames, "_decode_frame", _takes_any_whole_frame))
        yield


async def _frees_segments_first(writer: LogWriter, base: Base, *arguments: Any) -> None:
    writer._segments.places.compact(base.index)
    writer._segments.free(writer._segments.unneeded())
    await _persist_base(writer, base, *arguments)


_persist_base = LogWriter.persist_base


def _follows_old_leaders(raft: Raft, message: Message) -> None:
    is_old = message.kind is MessageKind.APPEND and message.term < raft.term
    _step(raft, message._replace(term=raft.term) if is_old else message)


_step = Raft.step


def _forgets_the_vote(log: RaftLog, *arguments: Any) -> None:
    _load(log, *arguments)
    log._hard_state = log.hard_state._replace(vote=0)


_load = RaftLog._load


def _without_vote(raft: Raft) -> HardState:
    return HardState(raft.term, 0, raft.log.committed)


def _takes_any_snapshot(raft: Raft, message: Message) -> None:
    """As the original, without a look at what is here."""
    assert message.snapshot is not None
    log, index = raft.log, message.snapshot.index
    log._snapshot, log._snapshot_handed_out = message.snapshot, False
    log._unstable.clear()
    log._unsettled_changes.clear()
    log._offset = log._handed_out = index + 1
    log.committed = log._applying = index


def _opens_for_any_snapshot(snapshots: IncomingSnapshots, *arguments: Any) -> Incoming:
    sender, term, manifest, _commit_index, take = arguments
    return _open(snapshots, sender, term, manifest, 0, take)


_open = IncomingSnapshots.open


@contextmanager
def _snapshots_over_newer_state() -> Iterator[None]:
    with ExitStack() as patches:
        patches.enter_context(patch.object(core, "handle_snapshot", _takes_any_snapshot))
        patches.enter_context(patch.object(follower, "handle_snapshot", _takes_any_snapshot))
        patches.enter_context(patch.object(IncomingSnapshots, "open", _opens_for_any_snapshot))
        yield


def _cuts_what_is_not_flushed() -> AbstractContextManager[Any]:
    written_index = property(lambda database: database._written_index, lambda database, index: None)
    return patch.object(StateDatabase, "flushed_index", written_index, create=True)


async def _claims_one_entry_more(database: StateDatabase, directory: Path) -> Manifest | None:
    manifest = await _create_snapshot(database, directory)
    return None if manifest is None else replace(manifest, index=manifest.index + 1)


_create_snapshot = StateDatabase.create_snapshot


def _believes_the_manifest(throttle: Any, database: Any, snapshot: Path, manifest: Manifest, target: Path) -> State:
    true = replace(manifest, index=manifest.index - 1)
    return _fill(throttle, database, snapshot, true, target)._replace(index=manifest.index)


_fill = state_snapshots._fill


@contextmanager
def _snapshots_at_a_wrong_index() -> Iterator[None]:
    with ExitStack() as patches:
        patches.enter_context(patch.object(StateDatabase, "create_snapshot", _claims_one_entry_more))
        patches.enter_context(patch.object(state_snapshots, "_fill", _believes_the_manifest))
        yield


def _without_the_last_voter(manifest: Manifest) -> Snapshot:
    snapshot = _snapshot_of(manifest)
    voters = sorted(snapshot.configuration.voters)
    configuration = snapshot.configuration._replace(voters=frozenset(voters[:-1] or voters))
    return snapshot._replace(configuration=configuration)


_snapshot_of = snapshot_traffic._snapshot_of


def _without_sessions(path: Path, database: Any) -> State:
    return load_state(path, database)._replace(sessions=Sessions())


async def _removes_the_old_state_first(
    state: State, state_machine: StateMachine, log: RaftLog, hard_state: HardState | None
) -> None:
    await state_machine.adopt(state)
    await log.reset(state.index, state.term, hard_state, state.path.name)


def _skips_some_writes(machine: Any, entries: Sequence[Entry], **options: bool) -> list[Applied]:
    """On one node only."""
    is_odd = machine._machine.node_id == 1
    with patch.object(Sessions, "judge", _calls_some_applied_before) if is_odd else nullcontext():
        return _apply(machine, entries, **options)


def _calls_some_applied_before(sessions: Sessions, command: Command) -> Outcome:
    outcome = _judge(sessions, command)
    return Outcome.DUPLICATE if command.sequence % 8 == 0 else outcome


_apply = StateMachine.apply


@contextmanager
def _one_node_applies_otherwise() -> Iterator[None]:
    """And nobody looks over its shoulder: the cluster itself has to notice."""
    with ExitStack() as patches:
        patches.enter_context(patch.object(StateMachine, "apply", _skips_some_writes))
        # Other clients would see it.
        patches.enter_context(patch.object(simulation, "USES", simulation.USES[:2]))
        for check in ("has_state", "_note_results", "acknowledged"):
            patches.enter_context(patch.object(Invariants, check, lambda *_: None))
        patches.enter_context(patch.object(Replay, "follow", lambda *_: None))
        patches.enter_context(patch.object(simulation, "check_history", lambda _: check_history(History())))
        yield


async def _promises_without_a_round(
    leases: Leases, renewed: Sequence[int], asked: Sequence[int], deadline: float
) -> tuple[list[int], list[int]]:
    with patch.object(leases, "_confirm", _waits_for_nobody):
        return await _answer_for_leases(leases, renewed, asked, deadline)


async def _waits_for_nobody(deadline: float) -> int:
    """As if the leader still led."""
    return 0


_answer_for_leases = Leases.answer


def _has_lease_for_ever(leader: Leader) -> bool:
    """As the original, but for what it has told others to do."""
    with patch.object(leader, "transferee", 0), patch.object(leader._lease, "_is_void", False):
        return _has_lease(leader)


_has_lease = Leader._has_lease.fget


def _forgets_its_promise(raft: Raft, *arguments: Any, **settings: Any) -> None:
    _begin(raft, *arguments, **settings)
    raft.silence_ticks = raft.settings.election_ticks


_begin = Raft.__init__


def _settles_in_reverse(batch: Batch, results: Sequence[Any]) -> None:
    _settle(batch, list(reversed(results)))


_settle = Batch.settle


def _without_the_request_id(_batch: Batch, _place: int, failure: Failure | None) -> Unserved:
    return Unserved(failure)


MUTANTS: dict[str, Mutant] = {
    "votes twice in a term": instead(Raft, "_handle_vote_request", _votes_for_anybody),
    "answers a vote request before its vote is durable": _not_waiting_for_the_disk(MessageKind.VOTE_RESPONSE),
    "never persists its vote": instead(Raft, "hard_state", property(_without_vote)),
    "forgets its vote in a restart": instead(RaftLog, "_load", _forgets_the_vote),
    "votes for candidates whose log is behind": instead(Log, "is_up_to_date", lambda log, index, term: True),
    "commits entries of earlier terms by counting": instead(Leader, "_commit", _commits_by_counting_alone),
    "counts its own log before its disk has it": instead(Leader, "_append", _counts_itself_at_once),
    "acknowledges entries before they are durable": _not_waiting_for_the_disk(MessageKind.APPEND_RESPONSE),
    "answers before the fsync": instead(Fsyncs, "begin", _answers_before_the_sync),
    "syncs again after a failed fsync": instead(BlockFile, "sync", _syncs_again_after_a_failure),
    "takes an older frame for the next one": _frames_that_follow_from_nothing,
    "uses segments again before their entries are cut off": instead(LogWriter, "persist_base", _frees_segments_first),
    "takes entries from leaders of earlier terms": instead(Raft, "step", _follows_old_leaders),
    "cuts off entries that match": instead(Log, "append_after", _cuts_off_what_matches),
    "tells a peer to commit what it may not have": instead(Leader, "broadcast_heartbeat", _tells_everybody_its_commit),
    "confirms reads without a quorum": instead(PendingReads, "confirmed", _confirms_without_a_quorum),
    "confirms reads before the first commit of its term": instead(Leader, "read_index", _reads_before_its_first_commit),
    "confirms a read by a round that was under way": instead(PendingReads, "add", _joins_the_round_under_way),
    "takes any follower that reads for a majority": instead(
        Leader, "_is_confirmed_by_sender", lambda leader, request: request.term == leader._raft.term
    ),
    "counts a lease from the answer": instead(LeaderLease, "acknowledge", _counts_from_the_answer),
    "does not ask the old voters of a joint configuration": _without_the_old_voters,
    "takes forgotten clients for new ones": instead(
        Sessions, "_drop_least_recently_used", _forgets_that_it_has_forgotten
    ),
    "counts learners in the quorum": _learners_in_the_quorum,
    "goes on counting a removed member": instead(Configuration, "after", _removes_nobody),
    "changes the membership before the last change is applied": _changes_that_do_not_wait,
    "applies a retry twice": instead(Sessions, "judge", _applies_every_retry),
    "stores the applied index apart from the data": instead(StateMachine, "_write", _position_apart_from_the_data),
    "installs a snapshot over newer state": _snapshots_over_newer_state,
    "cuts off what the state has not flushed": _cuts_what_is_not_flushed,
    "takes a snapshot for one entry newer than it is": _snapshots_at_a_wrong_index,
    "tells the core other members than the snapshot has": instead(
        snapshot_traffic, "_snapshot_of", _without_the_last_voter
    ),
    "forgets in a snapshot what was applied": instead(state_snapshots, "load_state", _without_sessions),
    "removes the old state before the log names the new one": instead(
        node_snapshots, "install", _removes_the_old_state_first
    ),
    "applies the log otherwise on one node": _one_node_applies_otherwise,
    "renews leases as a leader that is deposed": instead(Leases, "answer", _promises_without_a_round),
    "does not take back the recorded time of a lease": instead(LeaseTimes, "is_recorded", lambda times, lease: False),
    "writes without the condition that the lock is held": instead(AsyncFencedWriter, "_commit", AsyncWriter._commit),
    "answers by its leader's lease while it hands over": instead(Leader, "_has_lease", property(_has_lease_for_ever)),
    "forgets in a restart what it has promised a leader": instead(Raft, "__init__", _forgets_its_promise),
    "gives the results of a batch to the wrong callers": instead(Batch, "settle", _settles_in_reverse),
    "retries a write of a batch under a new request id": instead(Batch, "_unserved", _without_the_request_id),
    **KEYSPACE_MUTANTS,
    **LATE_MUTANTS,
    **REQUEST_MUTANTS,
    **BAD_DAY_MUTANTS,
    **DIRECTORY_MUTANTS,
    **UNDO_MUTANTS,
    **SLOW_LINK_MUTANTS,
    **RECIPE_MUTANTS,
}
"""Each by what it does wrong."""


FAILURES = (Violation, RaftError, StateDiverged, AssertionError)
"""Errors that a mistake may lead to. With any other one, a mutant doesn't do as it says."""


class Catch(NamedTuple):
    """The seed or the story that shows a mutant."""

    found_by: str
    """The first seed that does, or the story about it."""
    invariant: str
    summary: str


def hunt(name: str, max_seeds: int = MAX_SEEDS) -> Catch | None:
    """Tell the story about this mistake; or run the seeds from 1 on until one fails that doesn't fail without it."""
    if name in DIRECTED:
        return _told(name)
    for seed in range(1, max_seeds + 1):
        with MUTANTS[name]():
            report = Simulation(seed, VIRTUAL_SECONDS, story=RECIPE_STORIES.get(name)).run()
        if report.failure is None or not is_clean(seed, name if name in RECIPE_STORIES else ""):
            continue
        if not isinstance(report.failure, FAILURES):
            raise report.failure
        return Catch(f"seed {seed}", report.invariant, report.summary)
    return None


def _told(name: str) -> Catch | None:
    story = DIRECTED[name]
    try:
        with MUTANTS[name]():
            tell(story)
    except FAILURES as failure:
        return Catch("story", story.__name__.replace("_", " "), repr(failure))
    return None


@cache
def is_clean(seed: int, story: str = "") -> bool:
    return Simulation(seed, VIRTUAL_SECONDS, story=RECIPE_STORIES.get(story)).run().failure is None


def _timed_hunt(name: str) -> tuple[Catch | None, float]:
    began_at = time.monotonic()
    return hunt(name), time.monotonic() - began_at


def main(names: Sequence[str]) -> int:
    began_at = time.monotonic()
    names = names or list(MUTANTS)
    missed = 0
    with ProcessPoolExecutor(WORKERS, get_context("spawn"), log_unexpected_errors) as pool:
        for name, (catch, seconds) in zip(names, pool.map(_timed_hunt, names), strict=True):
            missed += catch is None
            found = f"{catch.found_by:8}  {catch.invariant}" if catch else f"NOT FOUND in {MAX_SEEDS} seeds"
            print(f"{name:60} {seconds:5.1f} s  {found}", flush=True)  # noqa: T201
    print(f"{missed} missed of {len(names)}, in {time.monotonic() - began_at:.0f} s")  # noqa: T201
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
