"""Conversion of a stopped node's data to a new cluster, for restore, recovery and in-place migration.

This module changes the state by appending and applying log entries. After a crash, the caller must repeat the whole
operation.
"""

from collections.abc import Mapping, Sequence
from functools import partial

from meteora.features import LEVEL_OF_NEW_HISTORIES, SUPPORTED_LEVEL
from meteora.node.cluster.members import Member, Members, encode_context
from meteora.node.disk.recovery import members_at_end, replay
from meteora.raft import Change, ChangeKind, ConfChange, Entry, EntryKind, HardState
from meteora.state.command import Command, CommandKind, compact, encode_batch, raise_level, raise_revision
from meteora.state.keyspace.reads import value_of, versions
from meteora.state.keyspace.records import decode_version, revision_of
from meteora.state.keyspace.transaction import FROM_KEY, Put, Transaction, encode
from meteora.state.machine import StateMachine
from meteora.state.records import viewed
from meteora.state.renewal import Bump
from meteora.storage.raft_log import RaftLog


async def begin_history(
    log: RaftLog, state_machine: StateMachine, node_id: int, member: Member, bump: Bump, *, committed_revision: int = 0
) -> int:
    """Durably commit the whole log, make this node the only member, and bump the revision.

    Return the new revision. `committed_revision` is the last revision known to be committed, or 0 if all are. The old
    cluster may have assigned later revisions to other writes, so the affected keys are rewritten after the bump.

    Blocks the event loop. Raises `StorageError` or the errors of `Bump.above`.
    """
    commit = partial(_commit, log, state_machine, log.hard_state.term + 1)
    members = members_at_end(log, Members.decode(state_machine.membership), state_machine.applied_index)
    await commit(EntryKind.CONF_CHANGE, [change.encode() for change in _changes_to(node_id, member, members)])
    # This also applies to data without revisions, whose cluster may have been upgraded later.
    await commit(EntryKind.COMMAND, [encode_batch([raise_level(LEVEL_OF_NEW_HISTORIES)])])
    rewrites = _rewrites_after(state_machine, committed_revision) if committed_revision else []
    jump = first_revision(state_machine, bump)
    revision = jump + sum(map(len, rewrites))
    # A single log write, so that a crash can't leave a key deleted. The compaction cancels watches from earlier
    # histories.
    await commit(EntryKind.COMMAND, [*map(encode_batch, [[raise_revision(jump)], *rewrites, [compact(revision)]])])
    # A new member would accept such watches while it replayed the old entries.
    await _cut_log(log, state_machine)
    return revision


async def continue_history(
    log: RaftLog, state_machine: StateMachine, node_id: int, members: Mapping[int, Member]
) -> None:
    """Durably add members to a state that has none: this node as a voter, the rest as learners.

    The revision is unchanged. This call blocks the event loop. Raises `StorageError`.
    """
    commit = partial(_commit, log, state_machine, log.hard_state.term + 1)
    for each in (node_id, *sorted(members.keys() - {node_id})):
        change = Change(ChangeKind.ADD_VOTER if each == node_id else ChangeKind.ADD_LEARNER, each)
        context = encode_context({each: members[each]})
        await commit(EntryKind.CONF_CHANGE, [ConfChange((change,), context=context).encode()])
    await commit(EntryKind.COMMAND, [encode_batch([raise_level(SUPPORTED_LEVEL)])])
    await _cut_log(log, state_machine)


async def _commit(
    log: RaftLog, state_machine: StateMachine, term: int, kind: EntryKind, contents: Sequence[bytes]
) -> None:
    entries = [Entry(term, index, data, kind) for index, data in enumerate(contents, log.last_index() + 1)]
    await log.append(entries, HardState(term=term, vote=0, commit=entries[-1].index))
    replay(log, state_machine)


async def _cut_log(log: RaftLog, state_machine: StateMachine) -> None:
    """Drop all entries, so that new members begin with a snapshot."""
    await state_machine.database.flush()
    log.release(state_machine.applied_index)
    await log.compact(state_machine.applied_index)


def first_revision(state_machine: StateMachine, bump: Bump) -> int:
    """Return the revision to which a restore or recovery bumps this state. See `Bump.above` for errors."""
    revisions = state_machine.revisions()
    return bump.above(0 if revisions is None else revisions.latest)


def _rewrites_after(state_machine: StateMachine, revision: int) -> list[list[Command]]:
    """Return batches that replace each create and mod revision above `revision`.

    Each command creates one revision. The batches preserve the revision order, because lock waiters queue by it.
    """
    rewrites: list[tuple[int, list[Command]]] = []
    with viewed(state_machine.database.rocks) as (view, revisions):
        # Scan all keys, because the last log entries may have compacted the history.
        found = versions(view, FROM_KEY, FROM_KEY, 0) if revisions.latest > revision else ()
        for key, record in found:
            if revision_of(record) <= revision:
                continue
            version = decode_version(record)
            if version.create_revision > revision:
                delete = Command(CommandKind.DELETE, 0, 0, 0, False, key, b"")
                create = _command_of(Put(key, value_of(view, key, record), version.lease))
                rewrites.append((version.create_revision, [delete, create]))
            if version.mod_revision > version.create_revision:
                rewrites.append((version.mod_revision, [_command_of(Put(key, keeps_value=True, keeps_lease=True))]))
    return [commands for _, commands in sorted(rewrites, key=lambda rewrite: rewrite[0])]


def _command_of(put: Put) -> Command:
    return Command(CommandKind.TRANSACTION, 0, 0, 0, False, b"", encode(Transaction((), (put,), ())))


def _changes_to(node_id: int, member: Member, members: Members) -> list[ConfChange]:
    """Return the sequence of membership changes that leaves this node as the only member."""
    leave = ConfChange()
    others = sorted(members.configuration.members - {node_id})
    changes = (
        Change(ChangeKind.ADD_VOTER, node_id),
        *(Change(ChangeKind.REMOVE, other) for other in others),
    )
    alone = ConfChange(changes, context=encode_context({node_id: member}))
    return [*([leave] if members.configuration.is_joint else []), alone, *([leave] if alone.enters_joint else [])]
