"""Lease renewal and expiry on the leader.

A *record* is a log entry that stores a lease's remaining TTL, like etcd's lease checkpoint.

Rules:

- A lease must not expire early. A renewal extends the lease on arrival, and is acknowledged only after a later read
  index request confirms the leadership.
- A renewal normally does not wait for entries to be applied, because a large delete could outlast the lease. It may
  wait if an unapplied entry could grant or revoke that lease.
- A renewal writes nothing to the log, unless the lease has a record. Then a command clears the record before the
  renewal is acknowledged.
- A leader does not renew a lease that has expired in its term. Until the outcome is known, renewals return `UNDECIDED`,
  which means "retry".
- A new leader takes over the leases once it has applied an entry of its own term, and thus all committed decisions of
  earlier leaders. Each lease starts from its recorded remaining TTL, or else its full TTL.
- A running node counts a recorded TTL down from when it applies the record, so it can continue the countdown as leader.
  That is safe because no leader acknowledges a renewal while the record exists.
- The lease clock stops while no leader is known or leases are paused, because owners can't renew then. A pause of this
  process counts for at most one election timeout.
- A node detects lost contact late. So when the term or the leader changes, it rewinds the lease clock to its last
  contact with the leader or, on the leader, with a quorum.

Leases are checked, recorded and expired in batches, since there may be many thousands of them.
"""

from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from itertools import islice
from math import inf
from typing import Final

from meteora.errors import NotApplied
from meteora.node.lease.times import LeaseTimes
from meteora.node.lifecycle import Lifecycle
from meteora.raft import RawNode
from meteora.raft.errors import ProposalDropped
from meteora.state.command import Command, CommandKind, begins_with_any, decode_batch, encode_batch
from meteora.state.keyspace.lease_commands import Decision, Granted, decode_revocation
from meteora.state.keyspace.records import Lease
from meteora.state.machine import StateMachine

UNDECIDED: Final = -2
"""TTL sentinel: it is not yet known whether the lease is still alive."""

GONE: Final = -1
"""Remaining TTL sentinel: the lease does not exist."""

LEASES_PER_BATCH: Final = 2_000
"""Maximum leases checked per batch, and maximum taken over. A batch takes a few milliseconds."""

EXPIRED_PER_COMMAND: Final = 50
"""Maximum leases that one command expires, to limit the time needed to apply it."""

RECORDED_AT_ONCE: Final = 500
"""Maximum remaining TTLs that one command records."""

AMPLE_TTL_SECONDS: Final = 3
"""The shortest TTL that normally has over a second left when the remaining time is first recorded."""

SLOW_LOG_SECONDS: Final = 0.5
"""Seconds from appending an entry to applying it, above which the log counts as slow."""

_REVOCATIONS: Final = frozenset({CommandKind.REVOKE_LEASE})


class Leases:
    """The lease manager of one node. It renews and expires leases while the node is the leader."""

    def __init__(
        self,
        raw: RawNode,
        state_machine: StateMachine,
        lifecycle: Lifecycle,
        confirm: Callable[[float], Awaitable[int]],
        catch_up: Callable[[float], Awaitable[None]],
        *,
        clock: Callable[[], float],
        election_seconds: float,
    ) -> None:
        """Use `confirm` to get a read index, and `catch_up` to also wait until that index is applied."""
        self._raw = raw
        self._state_machine = state_machine
        self._lifecycle = lifecycle
        self._confirm = confirm
        self._catch_up = catch_up
        self._election_seconds = election_seconds
        self._clock = clock
        self._ticked_at = clock()
        self.are_paused = False
        """Whether the lease clock is stopped because the cluster has a leader but serves no clients yet."""
        self._time = 0.0
        """The lease clock at the last tick."""
        self._leadership = (raw.term, raw.leader_id)
        self._last_contact_at = 0.0
        """The lease clock time of the last contact with the leader or, on the leader, with a quorum."""
        self._term = 0
        """The term in which this node took over the leases; 0 if it does not manage them."""
        self._times = LeaseTimes(0.0)
        self._applied_term = state_machine.applied_term
        self._term_began_at = 0.0
        self._last_term_seconds = 0.0
        """Lease clock seconds between the last two changes of `_applied_term`: the previous term's duration."""
        self._counted: tuple[Mapping[int, Lease], dict[int, float]] = (state_machine.leases, {})
        """The state's lease table, and the `_recorded_ends` that belong to it."""
        self._to_take_over: Iterator[int] = iter(())
        self._has_more = False
        """Whether more leases may be waiting to be checked or taken over."""
        self._over: dict[int, None] = {}
        """Expired leases whose expiry has not been proposed yet."""
        self._ending: set[int] = set()
        """Leases whose expiry is proposed but not applied."""
        self._to_record: dict[int, int] = {}
        """Remaining seconds to record, by lease. 0 clears the record, which restores the full TTL."""
        self._clearing_records: set[int] = set()
        """Leases whose recorded remaining TTL is being cleared."""
        self._revoked_by: dict[int, int] = {}
        """By lease, the index by which a recently proposed revocation will be applied if it commits."""
        self._timed_entry = (0, self._ticked_at)
        """The sample for measuring log latency: an index, and the time at which it was the last index."""
        self._is_log_slow = False
        state_machine.on_lease = self._changed

    # Time

    def check(self) -> None:
        """Find the leases that are due. Called at each tick."""
        self._rewind_to_last_contact()
        last_tick = self._time
        if self._raw.leader_id and not self.are_paused:
            self._time = self._now()
        if self._raw.is_in_touch:
            self._last_contact_at = self._time if self._raw.leads else last_tick
        self._ticked_at = self._clock()
        applied = self._state_machine.applied_index
        self._time_log(applied)
        self._revoked_by = {lease: index for lease, index in self._revoked_by.items() if index > applied}
        if not self._raw.leads and self._term:
            self._begin_term(0)
        if self._leads():
            self._find_due()

    def _time_log(self, applied: int) -> None:
        index, since = self._timed_entry
        is_late = self._ticked_at - since > SLOW_LOG_SECONDS
        if applied >= min(index, self._raw.last_index):
            self._is_log_slow = is_late and applied < self._raw.last_index
            self._timed_entry = (self._raw.last_index, self._ticked_at)
        elif is_late:
            self._is_log_slow = True

    def _rewind_to_last_contact(self) -> None:
        """Rewind the lease clock to the last leader or quorum contact if the term or the leader has changed."""
        leadership = (self._raw.term, self._raw.leader_id)
        if leadership != self._leadership:
            self._leadership, self._time = leadership, self._last_contact_at

    def _find_due(self) -> None:
        """Check the next batch of leases, and schedule another pass if more remain."""
        leases, taken_over = self._state_machine.leases, 0
        for lease in islice(self._to_take_over, LEASES_PER_BATCH):
            taken_over += 1
            self._find(lease)
        over, to_record, has_more = self._times.collect_due(
            leases, self._time, LEASES_PER_BATCH, is_log_slow=self._is_log_slow
        )
        self._to_record.update([each for each in to_record if each[0] not in self._clearing_records])
        for lease in over:
            self._over[lease] = None
            self._to_record.pop(lease, None)
        self._has_more = has_more or taken_over == LEASES_PER_BATCH
        if self._has_more:
            self._lifecycle.wake()

    def _now(self) -> float:
        return self._time + min(self._clock() - self._ticked_at, self._election_seconds)

    def _leads(self) -> bool:
        """Return whether this node may manage leases, and take them over if it has just become leader."""
        self._rewind_to_last_contact()
        if self._applied_term != self._state_machine.applied_term:
            self._applied_term = self._state_machine.applied_term
            self._last_term_seconds, self._term_began_at = self._time - self._term_began_at, self._time
        if not self._raw.leads or self._state_machine.applied_term != self._raw.term:
            return False
        if self._term != self._raw.term:
            self._begin_term(self._raw.term)
            self._to_take_over = iter(list(self._state_machine.leases))
        return True

    def _begin_term(self, term: int) -> None:
        self._term = term
        self._times = LeaseTimes(self._now(), self._last_term_seconds)
        self._to_take_over = iter(())
        self._over.clear()
        self._ending.clear()
        self._to_record.clear()
        self._clearing_records.clear()

    def _recorded_ends(self) -> dict[int, float]:
        """Return the expiry times that follow from the applied remaining-TTL checkpoints, by lease."""
        if self._counted[0] is not self._state_machine.leases:
            # A snapshot has replaced the state, and may have skipped renewals.
            self._counted = (self._state_machine.leases, {})
        return self._counted[1]

    # Commands

    def propose(self) -> None:
        """Propose pending TTL records and expirations. Called when the log can accept entries."""
        if self._has_more and self._leads():
            self._find_due()
        if not (self._to_record or self._over) or not self._leads():
            return
        recorded = dict(islice(self._to_record.items(), RECORDED_AT_ONCE))
        ending = {} if self._ending else dict.fromkeys(islice(self._over, EXPIRED_PER_COMMAND), 0)
        payloads = [
            self._decision(kind, times)
            for kind, times in ((CommandKind.RECORD_REMAINING, recorded), (CommandKind.EXPIRE_LEASES, ending))
            if times
        ]
        if not payloads:
            return
        try:
            self._raw.propose(payloads)
        except ProposalDropped:
            return  # The next pass tries again.
        for lease in recorded:
            del self._to_record[lease]
        for lease in ending:
            del self._over[lease]
        self._ending.update(ending)

    def note_proposed(self, payloads: Sequence[bytes]) -> None:
        """Note the revocations among the entries that this node has just proposed. Each is alone in its entry."""
        for data in payloads:
            if begins_with_any(data, _REVOCATIONS) and self._raw.leads:
                self._revoked_by[decode_revocation(decode_batch(data)[0].value)] = self._raw.last_index

    def _decision(self, kind: CommandKind, times: dict[int, int]) -> bytes:
        """Encode an entry that records or expires leases. `times` maps lease ids to remaining seconds."""
        leases = self._state_machine.leases
        granted = tuple(Granted(lease, leases[lease].granted_at, seconds) for lease, seconds in times.items())
        return encode_batch([Command(kind, 0, 0, 0, False, b"", Decision(self._term, granted).encode())])

    def _changed(self, lease: int, times: Lease | None) -> None:
        """Update the tracking of a lease that an applied command has changed."""
        if times is not None and times.remaining_seconds:
            # Keep the first expiry time, because each later record is rounded up again.
            self._recorded_ends().setdefault(lease, self._now() + times.remaining_seconds)
        else:
            self._recorded_ends().pop(lease, None)
        if not self._term:
            return
        if times is None:
            self._times.remove(lease)
            self._over.pop(lease, None)
            self._to_record.pop(lease, None)
            self._clearing_records.discard(lease)
            self._ending.discard(lease)
            if self._over and not self._ending:
                self._lifecycle.wake()
        elif lease not in self._times:
            self._times.begin(lease, times, self._now())
        elif not times.remaining_seconds:
            self._clearing_records.discard(lease)
            self._times.take_back(lease)

    # Requests

    def has_ample_time(self, lease: int) -> bool:
        """Return whether `lease` has a TTL of at least `AMPLE_TTL_SECONDS` and no recorded remaining TTL.

        Such a lease is usually far from expiry. Works on any node.
        """
        found = self._state_machine.leases.get(lease)
        return found is not None and found.ttl_seconds >= AMPLE_TTL_SECONDS and not found.remaining_seconds

    async def answer(
        self, renewed: Sequence[int], asked: Sequence[int], deadline: float
    ) -> tuple[list[int], list[int]]:
        """Renew the leases in `renewed`, and look up the remaining TTL of those in `asked`, in seconds.

        The first list has each full TTL, or 0 for a missing lease. The second has each remaining TTL, or `GONE`. Any
        value may be `UNDECIDED`. Raises `NotApplied` if this node is not the leader, and the errors of `Node.get`.
        """
        self._ensure_leads()
        term, now = self._term, self._now()
        for lease in renewed:
            if self._renew(lease, now) == UNDECIDED:
                self._take_back(lease)
        index = await self._confirm(deadline)
        unsettled = self._unsettled((*renewed, *asked), index)
        if unsettled and not self._state_machine.is_applying_long:
            await self._catch_up(deadline)
            unsettled.clear()
        self._ensure_leads()
        if self._term != term:
            raise NotApplied("leadership changed during the request: try again")
        now = self._now()
        ttls = [UNDECIDED if lease in unsettled else self._renew(lease, now) for lease in renewed]
        return ttls, [UNDECIDED if lease in unsettled else self._remaining(lease, now) for lease in asked]

    def _unsettled(self, leases: Sequence[int], index: int) -> set[int]:
        """Return the given leases that an unapplied entry up to `index` may grant or revoke."""
        applied, known = self._state_machine.applied_index, self._state_machine.leases
        if applied >= index:
            return set()
        return {lease for lease in leases if lease not in known or self._revoked_by.get(lease, 0) > applied}

    def _ensure_leads(self) -> None:
        if not self._leads():
            raise NotApplied("this node is not the leader, or was only just elected: try again")

    def _find(self, lease: int) -> Lease | None:
        """Return a lease, or None. Start tracking it if necessary, from the time this node took over."""
        found = self._state_machine.leases.get(lease)
        if found is not None and lease not in self._times:
            self._times.take_over(lease, found, self._recorded_ends().get(lease, inf))
        return found

    def _renew(self, lease: int, now: float) -> int:
        """Extend a lease. Return its TTL, 0 if it does not exist, or `UNDECIDED`."""
        found = self._find(lease)
        if found is None:
            return 0
        is_renewed = self._times.renew(lease, found.ttl_seconds, now)
        return found.ttl_seconds if is_renewed and not self._times.is_recorded(lease) else UNDECIDED

    def _take_back(self, lease: int) -> None:
        """Start clearing the recorded remaining TTL of `lease`, unless that is in progress or the lease has expired."""
        is_over = not self._times.remaining_seconds(lease, self._now())
        if self._times.is_recorded(lease) and lease not in self._clearing_records and not is_over:
            self._clearing_records.add(lease)
            self._to_record[lease] = 0
            self._lifecycle.wake()

    def _remaining(self, lease: int, now: float) -> int:
        return GONE if self._find(lease) is None else int(self._times.remaining_seconds(lease, now))
