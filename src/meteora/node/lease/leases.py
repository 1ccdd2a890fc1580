"""The leases of a cluster, as its leader keeps them: who has given a sign of life, and whose time is over.

Rules:

- No lease ends early. Its end is put off as soon as its owner's sign comes in, and the sign is answered after a round
  of ReadIndex that began later. So a leader that was deposed promises nothing.
- A sign of life waits for no entry that is not about its lease: a long delete would outlast the lease.
- Signs of life write nothing to the log, unless less than the whole time is on record. Then a command takes that back
  before the sign is answered.
- A lease whose time is over is never revived. Its owner learns what has come of it: `UNDECIDED` means "ask again".
- A new leader begins once an entry of its own term is applied, since all that its predecessors decided is applied then.
  Each lease has its recorded remaining time, or its whole time.
- Every node counts a recorded time down from when it applies the record, so a change of the leader does not extend it.
  That is safe, because no leader answers a renewal while the record stands.
- Time stands still while this node does, knows no leader, or has paused it: owners can't renew then.
- A term counts only up to the leader's last message, and on the leader while a majority answers. A node learns of the
  silence afterwards, so it sets the time back when the term ends.

All work is done in parts, since there may be many thousands of leases.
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
"""In place of a time: whether the lease has ended is not decided."""

GONE: Final = -1
"""In place of a remaining time: there is no such lease."""

LEASES_IN_PART: Final = 2_000
"""Leases that are looked at, or taken over, in one turn of the event loop: some milliseconds."""

ENDED_AT_ONCE: Final = 50
"""Leases that one command ends: applying it holds up the loop for a few milliseconds."""

RECORDED_AT_ONCE: Final = 500
"""Remaining times that one command records."""

AMPLE_TTL_SECONDS: Final = 3
"""The shortest lease that has over a second left when its remaining time is first recorded."""

SLOW_LOG_SECONDS: Final = 0.5
"""Seconds from appending an entry to applying it, above which the log counts as slow."""

_REVOCATIONS: Final = frozenset({CommandKind.REVOKE_LEASE})


class Leases:
    """The leases of one node: it answers for them while it leads."""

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
        """`confirm` returns the index of a round of ReadIndex. `catch_up` also waits until that is applied here."""
        self._raw = raw
        self._state_machine = state_machine
        self._lifecycle = lifecycle
        self._confirm = confirm
        self._catch_up = catch_up
        self._election_seconds = election_seconds
        self._clock = clock
        self._ticked_at = clock()
        self.are_paused = False
        """Whether the cluster serves no clients so far, although it has a leader."""
        self._time = 0.0
        """The time of leases at the last tick."""
        self._leadership = (raw.term, raw.leader_id)
        self._in_touch_until = 0.0
        """The time of leases up to which owners could certainly renew under `_leadership`."""
        self._term = 0
        """The term that this node has taken the leases over in."""
        self._times = LeaseTimes(0.0)
        self._applied_term = state_machine.applied_term
        self._term_began_at = 0.0
        self._last_term_seconds = 0.0
        """Seconds that this node has seen of the term before the applied one."""
        self._counted: tuple[Mapping[int, Lease], dict[int, float]] = (state_machine.leases, {})
        """The leases of one state, and their `_recorded_ends`."""
        self._to_take_over: Iterator[int] = iter(())
        self._has_more = False
        """Whether some leases are due, or are to be taken over, and were not looked at."""
        self._over: dict[int, None] = {}
        """Leases whose time is over, and that no command ends yet."""
        self._ending: set[int] = set()
        """Leases that a command under way ends."""
        self._to_record: dict[int, int] = {}
        """Remaining seconds to be recorded; 0: the whole time again."""
        self._taken_back: set[int] = set()
        """Leases whose whole time is to be on record again, and is not yet."""
        self._revoked_by: dict[int, int] = {}
        """For each lease that this leader has proposed to revoke, the index by which that is applied."""
        self._timed_entry = (0, self._ticked_at)
        """The index of an entry, and the time at which it was the last one."""
        self._is_log_slow = False
        state_machine.on_lease = self._changed

    # Time

    def check(self) -> None:
        """Find the leases that are due. Called at each tick."""
        self._take_back_silence()
        last_tick = self._time
        if self._raw.leader_id and not self.are_paused:
            self._time = self._now()
        if self._raw.is_in_touch:
            self._in_touch_until = self._time if self._raw.leads else last_tick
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

    def _take_back_silence(self) -> None:
        """Set the time back to the last contact, if the leader has changed or is lost."""
        leadership = (self._raw.term, self._raw.leader_id)
        if leadership != self._leadership:
            self._leadership, self._time = leadership, self._in_touch_until

    def _find_due(self) -> None:
        """Look at the next part of the leases. If there are more, the next pass goes on."""
        leases, taken_over = self._state_machine.leases, 0
        for lease in islice(self._to_take_over, LEASES_IN_PART):
            taken_over += 1
            self._find(lease)
        over, to_record, has_more = self._times.come_up(
            leases, self._time, LEASES_IN_PART, is_log_slow=self._is_log_slow
        )
        self._to_record.update([each for each in to_record if each[0] not in self._taken_back])
        for lease in over:
            self._over[lease] = None
            self._to_record.pop(lease, None)
        self._has_more = has_more or taken_over == LEASES_IN_PART
        if self._has_more:
            self._lifecycle.wake()

    def _now(self) -> float:
        return self._time + min(self._clock() - self._ticked_at, self._election_seconds)

    def _leads(self) -> bool:
        """Return whether this node may answer for leases, and take them over if it has just begun to."""
        self._take_back_silence()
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
        self._taken_back.clear()

    def _recorded_ends(self) -> dict[int, float]:
        """Return the ends of the leases whose records this node has applied."""
        if self._counted[0] is not self._state_machine.leases:
            # A snapshot has replaced the state, and may have skipped renewals.
            self._counted = (self._state_machine.leases, {})
        return self._counted[1]

    # Commands

    def propose(self) -> None:
        """Propose what is due. Called when the log can take entries."""
        if self._has_more and self._leads():
            self._find_due()
        if not (self._to_record or self._over) or not self._leads():
            return
        recorded = dict(islice(self._to_record.items(), RECORDED_AT_ONCE))
        ending = {} if self._ending else dict.fromkeys(islice(self._over, ENDED_AT_ONCE), 0)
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
        """Return an entry's data about leases with their remaining seconds."""
        leases = self._state_machine.leases
        granted = tuple(Granted(lease, leases[lease].granted_at, seconds) for lease, seconds in times.items())
        return encode_batch([Command(kind, 0, 0, 0, False, b"", Decision(self._term, granted).encode())])

    def _changed(self, lease: int, times: Lease | None) -> None:
        """Take note of a lease that a command has changed."""
        if times is not None and times.remaining_seconds:
            # Later records are rounded up again.
            self._recorded_ends().setdefault(lease, self._now() + times.remaining_seconds)
        else:
            self._recorded_ends().pop(lease, None)
        if not self._term:
            return
        if times is None:
            self._times.remove(lease)
            self._over.pop(lease, None)
            self._to_record.pop(lease, None)
            self._taken_back.discard(lease)
            self._ending.discard(lease)
            if self._over and not self._ending:
                self._lifecycle.wake()
        elif lease not in self._times:
            self._times.begin(lease, times, self._now())
        elif not times.remaining_seconds:
            self._taken_back.discard(lease)
            self._times.take_back(lease)

    # Answers

    def has_ample_time(self, lease: int) -> bool:
        """Return whether this node's state shows a lease as far from its end. Any node may ask."""
        found = self._state_machine.leases.get(lease)
        return found is not None and found.ttl_seconds >= AMPLE_TTL_SECONDS and not found.remaining_seconds

    async def answer(
        self, renewed: Sequence[int], asked: Sequence[int], deadline: float
    ) -> tuple[list[int], list[int]]:
        """Renew leases, and tell the remaining time of others, in seconds.

        For each that is renewed, return its whole time, or 0 if there is no such lease; for each other one what is
        left, or `GONE`. Each may be `UNDECIDED`. Raises `NotApplied` if this node does not lead; and as `Node.get`.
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
        """Return those of the leases that an unapplied entry up to `index` may grant or revoke."""
        applied, known = self._state_machine.applied_index, self._state_machine.leases
        if applied >= index:
            return set()
        return {lease for lease in leases if lease not in known or self._revoked_by.get(lease, 0) > applied}

    def _ensure_leads(self) -> None:
        if not self._leads():
            raise NotApplied("this node is not the leader, or was only just elected: try again")

    def _find(self, lease: int) -> Lease | None:
        """Return a lease. Its time runs from then on when this node took over."""
        found = self._state_machine.leases.get(lease)
        if found is not None and lease not in self._times:
            self._times.take_over(lease, found, self._recorded_ends().get(lease, inf))
        return found

    def _renew(self, lease: int, now: float) -> int:
        """Put off the end of a lease. Return what its owner may be told."""
        found = self._find(lease)
        if found is None:
            return 0
        is_renewed = self._times.renew(lease, found.ttl_seconds, now)
        return found.ttl_seconds if is_renewed and not self._times.is_recorded(lease) else UNDECIDED

    def _take_back(self, lease: int) -> None:
        """Have the whole time of a lease on record again, unless it is about to end."""
        is_over = not self._times.remaining_seconds(lease, self._now())
        if self._times.is_recorded(lease) and lease not in self._taken_back and not is_over:
            self._taken_back.add(lease)
            self._to_record[lease] = 0
            self._lifecycle.wake()

    def _remaining(self, lease: int, now: float) -> int:
        return GONE if self._find(lease) is None else int(self._times.remaining_seconds(lease, now))
