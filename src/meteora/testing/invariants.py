"""The invariants of a simulated run (Raft paper, figure 3), checked throughout the run.

The checker observes the nodes' messages, disks, applied entries and Raft state. It counts quorums itself, because
`meteora.raft.quorum` is under test. A violation is raised as soon as it is detected.

- Election safety: a term has at most one leader, and no other node sends leader messages in it.
- A leader has the votes of a quorum. A joint configuration requires both majorities.
- Log matching: entries with the same index and term are identical, and so are all entries before them.
- Leader completeness: a new leader has all entries committed in earlier terms.
- State machine safety: no two nodes apply different entries at an index, and no node skips an entry except through a
  snapshot.
- Applied entries are committed, and the commit index does not exceed the last log index.
- Entries that a leader commits are durable on a quorum, and the last of them is from its own term (figure 8).
- A node votes for at most one candidate per term. It sends a vote or acknowledges an entry only after making it
  durable.
- A leader proposes a membership change only after applying the previous one.
- After a log write or sync fails, a node does not write to its log until it restarts.
- After a power loss, the log opens, matches its state after some write, and contains all synced writes.
- The term, commit index and applied index never decrease while a node runs. A durable term survives a restart.
- An acknowledged write with a request id was applied exactly once.
- Log compaction removes only entries that are committed and durable in the state machine.
- A snapshot contains only committed entries, and replaces only an older state.
- The same applied index implies a byte-identical state and the same membership, even after a snapshot or a crash.

At the end of a run, when all members have applied the whole log, their states and the overlapping parts of their logs
must match.
"""

from bisect import bisect_left
from collections.abc import Collection, Sequence
from itertools import pairwise
from typing import NoReturn, Protocol

from meteora.raft.entry import Entry, EntryKind
from meteora.raft.log import Log
from meteora.raft.membership import Configuration
from meteora.raft.message import HardState, Message, MessageKind
from meteora.raft.text import configuration_text
from meteora.state.command import decode_batch
from meteora.state.result import Applied, Outcome
from meteora.storage.log_frames import Base
from meteora.testing.disk import Disk


class Violation(Exception):
    """A violated invariant. The message starts with the invariant's name."""


class Member(Protocol):
    """The view of a running node that the invariant checker needs."""

    node_id: int
    log: Log
    """The Raft core's log."""

    @property
    def name(self) -> str:
        """The data directory's name. A node that rejoins with its old id gets a new name."""

    @property
    def disk(self) -> Disk:
        """The disk that must hold everything the node acknowledges."""

    @property
    def term(self) -> int:
        """The current Raft term."""

    @property
    def is_leader(self) -> bool:
        """Whether the node considers itself the leader."""

    @property
    def configuration(self) -> Configuration:
        """The current Raft configuration."""

    def holders(self, index: int, term: int) -> list[int]:
        """Return the ids of the nodes that have made an entry durable."""


class Replica(Protocol):
    """A member at the end of a run, when the cluster is idle."""

    @property
    def name(self) -> str:
        """The data directory's name."""

    @property
    def disk(self) -> Disk:
        """The disk that holds the member's log."""

    @property
    def state(self) -> dict[bytes, bytes]:
        """All key-value pairs in the state machine's database."""


class Invariants:
    """The invariant checker of one cluster, with all its observations so far."""

    def __init__(self) -> None:
        self.violation: Violation | None = None
        self._leaders: dict[int, str] = {}
        self._leader_senders: dict[int, str] = {}
        """The name of the node that sent leader messages in each term."""
        self._votes: dict[tuple[str, int], int] = {}
        self._supporters: dict[tuple[int, int], set[int]] = {}
        """The ids of the other nodes that voted for a candidate, by term and candidate."""
        self._entries: dict[tuple[int, int], tuple[int, Entry]] = {}
        """The entries that nodes have submitted to their logs, as (previous term, entry) by (index, term)."""
        self._writers: set[str] = set()
        """Names of the nodes that have written to their logs."""
        self._committed: list[int] = [0]
        """Terms of the committed entries, by index."""
        self._committed_in: list[int] = [0]
        """The highest term in which an entry up to each index was first seen committed."""
        self._applied: list[Entry] = [Entry(0, 0)]
        """The applied entries by index, with placeholders up to the initial base."""
        self._positions: dict[str, int] = {}
        """The last index that each state machine has applied."""
        self._results: dict[int, tuple[Applied, ...]] = {}
        """The results of the commands at each index."""
        self._effects: set[tuple[int, int]] = set()
        """The (client id, sequence) of every applied write that has a request id."""
        self._seen: dict[str, tuple[int, int, int]] = {}
        """The term, commit index and applied index of each node at its last check."""
        self._configurations: dict[str, Configuration] = {}
        """The configuration of each node at its last check."""
        self._states: dict[int, int] = {}
        """The state digest at each observed applied index."""
        self._memberships: dict[int, Configuration] = {}
        """The configuration at each observed applied index."""
        self._terms: dict[str, int] = {}
        """The highest term that each node's messages have shown to be durable, across restarts."""

    @property
    def committed_index(self) -> int:
        """The highest index that is known to be committed."""
        return len(self._committed) - 1

    @property
    def leaders(self) -> int:
        """The number of terms that had a leader."""
        return len(self._leaders)

    def begin_after(self, base: Base) -> None:
        """Begin with a restored or recovered state. No node may have, or apply, an entry up to `base`."""
        self._committed = [*[0] * base.index, base.term]
        self._committed_in = list(self._committed)
        self._applied = [Entry(0, 0)] * (base.index + 1)

    def _ensure(self, condition: bool, invariant: str, detail: str) -> None:
        """Raise `Violation` unless the condition holds."""
        if not condition:
            self.fail(invariant, detail)

    def fail(self, invariant: str, detail: str) -> NoReturn:
        """Raise `Violation`, and store it so that the run fails even if a caller swallows the exception."""
        self.violation = self.violation or Violation(f"{invariant}: {detail}")
        raise self.violation

    def raise_violation(self) -> None:
        """Raise the stored violation, if there is one."""
        if self.violation is not None:
            raise self.violation

    # After every step

    def check_member(self, member: Member) -> None:
        """Check a node's current Raft state against earlier observations."""
        log = member.log
        self._ensure(
            log.applied <= log.committed <= log.last_index,
            "applied <= committed <= last index",
            f"{member.name}: {log}",
        )
        seen = (member.term, log.committed, log.applied)
        before = self._seen.get(member.name)
        self._seen[member.name] = seen
        if before is not None:
            fallen = any(now < then for now, then in zip(seen, before, strict=True))
            self._ensure(
                not fallen,
                "terms and indexes never decrease",
                f"{member.name}: (term, commit, applied) went from {before} to {seen}",
            )
        self._note_commits(member, 0 if before is None else before[1])
        self._note_configuration(member)
        if member.is_leader:
            self._note_leader(member)
        self._configurations[member.name] = member.configuration

    def restarted(self, member: Member) -> None:
        """Check that a restarted node has kept the term of its votes and append responses."""
        self._seen.pop(member.name, None)
        self._configurations[member.name] = member.configuration
        term = self._terms.get(member.name, 0)
        self._ensure(
            member.term >= term,
            "terms never decrease",
            f"{member.name} sent a message in term {term}, but restarted in term {member.term}",
        )

    def _note_configuration(self, member: Member) -> None:
        known = self._memberships.setdefault(member.log.applied, member.configuration)
        self._ensure(
            known == member.configuration,
            "same index, same members",
            f"{member.name} has {configuration_text(member.configuration)} at {member.log.applied}, but other nodes "
            f"had {configuration_text(known)}",
        )

    def _note_leader(self, member: Member) -> None:
        is_new = member.term not in self._leaders
        leader = self._leaders.setdefault(member.term, member.name)
        self._ensure(
            leader == member.name, "election safety", f"{leader} and {member.name} both lead term {member.term}"
        )
        supporters = {member.node_id} | self._supporters.get((member.term, member.node_id), set())
        self._ensure(
            not is_new or self._is_majority(member, supporters),
            "a leader has the votes of a majority",
            f"{member.name} leads term {member.term} with votes from {sorted(supporters)}",
        )
        # Votes can arrive after later terms have committed more entries, so check only the last entry committed in an
        # earlier term. Log matching covers the entries before it.
        index = bisect_left(self._committed_in, member.term) - 1
        self._ensure(
            not is_new or member.log.matches(index, self._committed[index]),
            "leader completeness",
            f"{member.name} leads term {member.term} without {index}@{self._committed[index]}, which is committed: "
            f"{member.log}",
        )

    def _note_commits(self, member: Member, known: int) -> None:
        log = member.log
        base_index = log.first_index - 1
        self._ensure(
            base_index <= self.committed_index,
            "committed before compacted",
            f"the log of {member.name} begins after {base_index}, but the commit index is {self.committed_index}",
        )
        self._ensure(
            not member.is_leader or log.committed <= self.committed_index or log.term(log.committed) == member.term,
            "a leader directly commits only entries of its own term",
            f"{member.name}, which leads term {member.term}, commits up to {log.committed}@{log.term(log.committed)}",
        )
        # Entries before the log's base exist only in the state machine.
        for index in range(max(known + 1, base_index), log.committed + 1):
            term = log.term(index)
            if index < len(self._committed):
                agreed = self._committed[index]
                self._ensure(
                    agreed == term,
                    "leader completeness",
                    f"{member.name} has committed {index}@{term}, but other nodes committed {index}@{agreed}",
                )
            else:
                self._committed.append(term)
                self._committed_in.append(max(self._committed_in[-1], member.term))
                self._ensure_durable(member, index, term)

    def _ensure_durable(self, member: Member, index: int, term: int) -> None:
        """Check that an entry newly committed by a leader is durable on a quorum."""
        if member.is_leader:
            holders = member.holders(index, term)
            self._ensure(
                self._is_majority(member, holders),
                "committed means durable on a majority",
                f"{member.name} commits {index}@{term}, which is durable only on nodes {holders}",
            )

    def _is_majority(self, member: Member, node_ids: Collection[int]) -> bool:
        """Return whether the nodes form a quorum in the member's current or previously checked configuration.

        An entry applied during the current step may have changed the configuration.
        """
        configurations = (member.configuration, self._configurations.get(member.name, member.configuration))
        return any(_has_majorities(configuration, node_ids) for configuration in configurations)

    # Messages

    def sent(self, member: Member, message: Message) -> None:
        """Check an outgoing message: votes and acknowledged entries must be durable, and a term has one leader."""
        if message.kind is MessageKind.VOTE_RESPONSE and not message.reject:
            self._note_vote(member, message.term, message.receiver)
            self._supporters.setdefault((message.term, message.receiver), set()).add(member.node_id)
        elif message.kind is MessageKind.VOTE:
            self._note_vote(member, message.term, message.sender)
        elif message.kind is MessageKind.APPEND_RESPONSE and not message.reject:
            held = member.disk.last_index
            self._ensure(
                # If the disk has a later term, the entry may already have been overwritten.
                message.index <= held or member.disk.hard_state.term > message.term,
                "acknowledged means durable",
                f"{member.name} acknowledges {message.index}, but its durable log ends at {held}",
            )
        elif message.kind in _LEADER_KINDS:
            self._check_leader_message(member, message.term)
        if message.kind in _DURABLE_TERM_KINDS:
            self._terms[member.name] = max(self._terms.get(member.name, 0), message.term)

    def _check_leader_message(self, member: Member, term: int) -> None:
        speaker = self._leader_senders.setdefault(term, member.name)
        leader = self._leaders.get(term, speaker)
        self._ensure(
            speaker == leader == member.name,
            "only the leader sends leader messages",
            f"{member.name} sends as the leader of term {term}, but the leader is {leader} and the first sender was "
            f"{speaker}",
        )

    def _note_vote(self, member: Member, term: int, candidate: int) -> None:
        vote = self._votes.setdefault((member.name, term), candidate)
        self._ensure(
            vote == candidate, "one vote per term", f"{member.name} votes for {candidate} after {vote} in term {term}"
        )
        state = member.disk.hard_state
        is_durable = state.term > term or state[:2] == (term, candidate)
        self._ensure(is_durable, "a vote is durable", f"{member.name} votes in term {term}, but its disk has {state}")

    # Disks

    def appended(self, member: Member, entries: Sequence[Entry], previous_term: int, state: HardState) -> None:
        """Check entries that a node is about to write to its log."""
        self._ensure(
            not member.disk.has_failed, "a failed disk is not written again", f"{member.name} writes to its log"
        )
        self._writers.add(member.name)
        if len(self._writers) == 1 and not self.committed_index and not member.disk.last_index:
            # A crash may have lost the first bootstrap write before any peer saw it. After an upgrade, the node writes
            # different entries.
            self._entries.clear()
        for entry in entries:
            content = (previous_term, entry)
            known = self._entries.setdefault((entry.index, entry.term), content)
            self._ensure(
                known == content,
                "log matching",
                f"{member.name} has a conflicting entry {entry.index}@{entry.term}: its content or previous term "
                "differs",
            )
            previous_term = entry.term
        self._ensure_one_change(member, entries)
        self._ensure(
            previous_term <= state.term,
            "log matching",
            f"{member.name} writes an entry of term {previous_term} in term {state.term}",
        )

    def _ensure_one_change(self, member: Member, entries: Sequence[Entry]) -> None:
        """Check that a leader has applied all earlier membership changes before it writes a new one."""
        log = member.log if member.is_leader else None
        for entry in entries:
            if log is None or entry.kind is not EntryKind.CONF_CHANGE or entry.term != member.term:
                continue
            for index in range(log.applied + 1, entry.index):
                before = self._entries.get((index, log.term(index)))
                self._ensure(
                    before is None or before[1].kind is not EntryKind.CONF_CHANGE,
                    "one membership change at a time",
                    f"{member.name} proposes {entry.index}@{entry.term} before it has applied {index}",
                )

    def cut(self, member: Member, base: Base, state_directory: str | None) -> None:
        """Check a log compaction up to `base`. `state_directory` names the new state, or is None if unchanged."""
        disk = member.disk
        self._ensure(not disk.has_failed, "a failed disk is not written again", f"{member.name} compacts its log")
        self._ensure_committed(member, *base)
        durable_index, _ = disk.durable_position(state_directory or disk.state_directory)
        self._ensure(
            base.index <= durable_index,
            "compacted entries are in the state",
            f"{member.name} compacts its log up to {base.index}, but its state is durable only up to {durable_index}",
        )

    def _ensure_committed(self, member: Member, index: int, term: int) -> None:
        self._ensure(
            index <= self.committed_index and self._committed[index] == term,
            "committed before compacted",
            f"{member.name} compacts its log up to {index}@{term}; the commit index is {self.committed_index}",
        )

    # Applied entries

    def installs(self, member: Member, index: int, term: int, applied_index: int) -> None:
        """Check a snapshot at (index, term) that replaces a node's state at `applied_index`."""
        self._ensure_committed(member, index, term)
        self._ensure(
            index > applied_index,
            "terms and indexes never decrease",
            f"{member.name} installs a snapshot at {index}, but has already applied {applied_index}",
        )

    def resumes_from(self, member: Member, index: int) -> None:
        """Record the index from which a state machine resumes, after a start or a snapshot."""
        self._positions[member.name] = index

    def has_state(self, member: Member, index: int, digest: int) -> None:
        """Check that a node's state digest matches all others seen at `index`."""
        known = self._states.setdefault(index, digest)
        self._ensure(
            known == digest,
            "same index, same state",
            f"the state of {member.name} differs from the state seen earlier at {index}",
        )

    def applied(self, member: Member, entries: Sequence[Entry], results: Sequence[Applied]) -> None:
        """Check the entries that a node has applied, and their results."""
        taken = 0
        for entry in entries:
            self._note_applied(member, entry)
            count = self._command_count(entry)
            self._note_results(member, entry, tuple(results[taken : taken + count]))
            taken += count

    def _command_count(self, entry: Entry) -> int:
        known = self._results.get(entry.index)
        if known is not None:
            return len(known)
        return len(decode_batch(entry.data)) if entry.kind is EntryKind.COMMAND and entry.data else 0

    def _note_results(self, member: Member, entry: Entry, results: tuple[Applied, ...]) -> None:
        known = self._results.get(entry.index)
        if known is not None:
            self._ensure(known == results, "same command, same result", f"{member.name} differs at {entry.index}")
            return
        self._results[entry.index] = results
        for client_id, sequence, outcome, _ in results:
            if client_id and outcome is Outcome.APPLIED:
                is_first = (client_id, sequence) not in self._effects
                self._effects.add((client_id, sequence))
                self._ensure(
                    is_first, "a retry is applied once", f"write {sequence} of client {client_id} at {entry.index}"
                )

    def acknowledged(self, client_id: int, sequence: int) -> None:
        """Check that a write acknowledged to a client was applied."""
        self._ensure(
            (client_id, sequence) in self._effects,
            "acknowledged means applied",
            f"write {sequence} of client {client_id} was never applied",
        )

    def was_read(self, member: Member, applied_index: int, committed_index: int) -> None:
        """Check that a read served at `applied_index` covers `committed_index`, the commit index at its start."""
        self._ensure(
            applied_index >= committed_index,
            "a read sees all earlier commits",
            f"{member.name} served a read at index {applied_index}, but {committed_index} was already committed",
        )

    def _note_applied(self, member: Member, entry: Entry) -> None:
        position = self._positions.get(member.name, 0)
        self._positions[member.name] = entry.index
        self._ensure(
            entry.index == position + 1 <= len(self._applied),
            "state machine safety",
            f"{member.name} applies {entry.index} after {position}; the highest applied index is "
            f"{len(self._applied) - 1}",
        )
        if entry.index == len(self._applied):
            self._applied.append(entry)
        self._ensure(
            self._applied[entry.index] == entry,
            "state machine safety",
            f"{member.name} applies a different entry than other nodes at {entry.index}@{entry.term}",
        )

    # At the end

    def agree(self, replicas: Sequence[Replica]) -> None:
        """Check that caught-up replicas have identical states, and identical logs where the logs overlap."""
        for one, other in pairwise(replicas):
            self._ensure(
                one.state == other.state,
                "replicas agree",
                f"{one.name} and {other.name} have applied the same log, but hold different bytes",
            )
            low = max(one.disk.base.index, other.disk.base.index)
            logs = [[each for each in replica.disk.entries if each.index > low] for replica in (one, other)]
            self._ensure(
                logs[0] == logs[1], "logs agree", f"{one.name} and {other.name} hold different entries after {low}"
            )


def _has_majorities(configuration: Configuration, node_ids: Collection[int]) -> bool:
    """Return whether the nodes are a majority of the voters and, if there are any, of the outgoing voters."""
    return all(
        2 * sum(voter in node_ids for voter in voters) > len(voters)
        for voters in (configuration.voters, configuration.outgoing)
        if voters
    )


_LEADER_KINDS = frozenset({MessageKind.APPEND, MessageKind.HEARTBEAT, MessageKind.SNAPSHOT, MessageKind.TIMEOUT_NOW})

_DURABLE_TERM_KINDS = frozenset({MessageKind.APPEND_RESPONSE, MessageKind.VOTE, MessageKind.VOTE_RESPONSE})
"""Message kinds that imply that their term is durable on the sender.

A node may respond to a heartbeat before persisting the term. Even if it then crashes, no other leader can win that
term, because the votes for the current leader are durable.
"""
