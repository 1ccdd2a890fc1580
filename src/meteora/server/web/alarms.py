"""The status page's alarms: cluster problems as seen by one node.

An alarm is a function that receives a `View` and yields one message per problem. To add one, list it in `ALARMS`.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from meteora.node import Node
from meteora.node.disk.log_write import SLOW_DISK_SECONDS
from meteora.server.web.recent import Sample

LAG_ENTRIES: Final = 1_000
"""Lag in entries that is considered normal, because that many may be in flight."""

LAG_SAMPLES: Final = 5
"""Consecutive samples over which a lag must grow overall, and never shrink, before it is reported."""

SLOW_DISK_SAMPLES: Final = 15
"""Samples for which a slow write stays reported: 30 seconds."""


@dataclass(frozen=True, slots=True, kw_only=True)
class View:
    """One node's view of the cluster at a point in time."""

    node: Node
    unreachable: Mapping[int, str]
    """The unreachable members by node id, each with a description of its state."""
    samples: Sequence[Sample]
    """Recent samples, oldest first."""


def no_leader(view: View) -> Iterator[str]:
    """Report a missing leader, which blocks writes and linearizable reads."""
    if not view.node.leader_id:
        yield "No leader is known: a quorum can't be reached, or an election is in progress."


def closed(view: View) -> Iterator[str]:
    """Report that this node is not serving clients yet."""
    if not view.node.opening.is_open:
        yield "This node is a new member: it serves no clients until it has caught up."


def unreachable_members(view: View) -> Iterator[str]:
    """Report unreachable members."""
    for member, why in sorted(view.unreachable.items()):
        yield f"Node {member} {why}."


def differing_states(view: View) -> Iterator[str]:
    """Report diverged replicas, which indicate a bug or faulty hardware."""
    for member in sorted(view.node.divergence.differing):
        yield f"The state of node {member} differs from that of this node: see the logs of both."


def growing_lags(view: View) -> Iterator[str]:
    """Report members whose lag exceeds `LAG_ENTRIES` and is growing."""
    last = view.samples[-LAG_SAMPLES:]
    if len(last) < LAG_SAMPLES:
        return
    for member, lag in last[-1].lags.items():
        then = [sample.lags.get(member) for sample in last]
        known = [each for each in then if each is not None]
        if lag > LAG_ENTRIES and len(known) == LAG_SAMPLES and known[0] < lag and known == sorted(known):
            yield f"Node {member} is falling behind: its lag is {lag:,} entries and growing."


def slow_disk(view: View) -> Iterator[str]:
    """Report slow log writes on this node."""
    slowest = max((sample.slowest_disk for sample in view.samples[-SLOW_DISK_SAMPLES:]), default=0.0)
    seconds = max(slowest, view.node.log_write.seconds)
    if seconds > SLOW_DISK_SECONDS:
        yield f"The disk of this node is slow: a write to the log took about {seconds:.1f} s in the last half minute."


def no_room(view: View) -> Iterator[str]:
    """Report space alarms, during which ordinary puts are rejected."""
    for alarm in view.node.disk_space.alarms:
        yield f"Puts are refused: {alarm.message}."


ALARMS: Final[Sequence[Callable[[View], Iterator[str]]]] = (
    no_leader,
    closed,
    unreachable_members,
    differing_states,
    growing_lags,
    slow_disk,
    no_room,
)
"""All alarms, in display order."""


def alarms(view: View) -> list[str]:
    """Return the messages of all active alarms."""
    return [text for alarm in ALARMS for text in alarm(view)]
