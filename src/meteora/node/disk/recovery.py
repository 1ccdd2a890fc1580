"""Startup recovery, which makes the state consistent with the log before the node participates.

The state machine has no write-ahead log of its own, so after a crash it may lag behind the commit index. Entries up to
the persisted commit index are replayed before the core starts, so the core need not load them.

A running node applies a membership or permission change only after it has persisted the commit, so a restart does not
undo the change. Changes that affect only tokens are exempt.
"""

from collections.abc import Iterable, Iterator

from meteora.node.cluster.members import Member, Members, encode_context
from meteora.raft import Change, ChangeKind, ConfChange, Entry, EntryKind, HardState, decode_conf_change
from meteora.raft.errors import InvalidConfChange, ensure
from meteora.state.command import encode_batch, raise_level
from meteora.state.machine import StateMachine
from meteora.storage.raft_log import RaftLog

REPLAY_BATCH_BYTES = 4 << 20
"""Target bytes of entries per replay batch, to limit memory use."""


async def create_cluster(log: RaftLog, node_id: int, member: Member, level: int) -> None:
    """Write a new cluster's first entries: this node as the only member, and the feature level.

    They are committed immediately, because the node alone is a quorum. Does nothing if the log has entries, as after a
    crash during bootstrap.
    """
    if log.last_index() > 0:
        return
    change = ConfChange((Change(ChangeKind.ADD_VOTER, node_id),), context=encode_context({node_id: member}))
    entries = [Entry(1, 1, change.encode(), EntryKind.CONF_CHANGE)]
    if level:
        entries.append(Entry(1, 2, encode_batch([raise_level(level)])))
    await log.append(entries, HardState(term=1, vote=0, commit=len(entries)))


def replay(log: RaftLog, state_machine: StateMachine) -> int:
    """Apply the committed entries that the state machine lacks, and return their number. This call blocks.

    Raises `Corruption` or `InvariantViolation` if it finds the log and the state inconsistent.
    """
    committed = log.hard_state.commit
    ensure(committed <= log.last_index(), f"entry {committed} was committed, but the log ends at {log.last_index()}")
    ensure(
        state_machine.applied_index <= log.last_index(),
        f"entry {state_machine.applied_index} was applied, but the log ends at {log.last_index()}",
    )
    began_at = state_machine.applied_index
    apply_entries(entries_between(log, began_at + 1, committed + 1), state_machine)
    return state_machine.applied_index - began_at


def apply_entries(entries: Iterable[Entry], state_machine: StateMachine) -> None:
    """Apply `entries`, committed or not. They must follow the applied index. This call blocks."""
    for run in _runs(entries):
        _apply(run, state_machine)


def members_at_end(log: RaftLog, members: Members, applied_index: int) -> Members:
    """Return the membership at the end of the log, including uncommitted entries. This call blocks.

    `members` is the membership at `applied_index`. Raises `Corruption`.
    """
    return members_after(entries_between(log, applied_index + 1, log.last_index() + 1), members)


def members_after(entries: Iterable[Entry], members: Members) -> Members:
    """Return the members once the entries are applied."""
    for entry in entries:
        if entry.kind is EntryKind.CONF_CHANGE:
            members = _after(members, entry)
    return members


def entries_between(log: RaftLog, low: int, high: int) -> Iterator[Entry]:
    """Yield the entries with `low <= index < high`, using blocking reads."""
    while low < high:
        entries = log.read(low, high, REPLAY_BATCH_BYTES)
        yield from entries
        low = entries[-1].index + 1


def _runs(entries: Iterable[Entry]) -> Iterator[list[Entry]]:
    """Yield command entries in batches of about `REPLAY_BATCH_BYTES`, and each membership change alone."""
    run: list[Entry] = []
    size_bytes = 0
    for entry in entries:
        size_bytes += entry.size_bytes()
        if run and (size_bytes > REPLAY_BATCH_BYTES or EntryKind.CONF_CHANGE in (entry.kind, run[-1].kind)):
            yield run
            run, size_bytes = [], entry.size_bytes()
        run.append(entry)
    if run:
        yield run


def _apply(run: list[Entry], state_machine: StateMachine) -> None:
    if run[0].kind is EntryKind.COMMAND:
        state_machine.apply(run)
        return
    members = _after(Members.decode(state_machine.membership), run[0])
    state_machine.apply_membership(run[0], members.encode())


def _after(members: Members, entry: Entry) -> Members:
    """Return the membership after the change in `entry`."""
    try:
        change = decode_conf_change(entry.data)
        return members.after(change, members.configuration.after(change))
    except InvalidConfChange:
        return members  # `Membership.after` also ignores an invalid change, and logs it.
