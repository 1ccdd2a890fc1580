"""Precision of time-to-revision lookups, and its effect on undo plans.

About once a second during writes, the cluster records a mark: a timestamp for its latest revision. It downsamples old
marks (see `meteora.state.timeline`). A lookup selects the last mark before the requested time. Revisions between that
mark and the next may also have been written before the requested time.
"""

from datetime import UTC, datetime
from typing import Final, NamedTuple

from meteora.client.core.moments import time_text
from meteora.pb.etcd import kv_pb2

TOLERANCE_MS: Final = 2_000
"""Tolerance in milliseconds. A lookup counts as certain if it can miss only writes this close to the requested time."""

MARK_MS: Final = 1_000
"""Milliseconds within which a cluster with a leader is assumed to record a timestamp for a write."""

SAME_MARK_MS: Final = MARK_MS // 2
"""Milliseconds by which two reads of a revision's timestamp may differ, due to clock drift correction."""

THINNED_SHARE: Final = 0.002
"""Assumed maximum width of a downsampling bucket relative to its age. Widths are powers of two, and each bucket keeps
one timestamp.
"""


class Match(NamedTuple):
    """The revisions that may have been the latest at a requested time."""

    revision: int
    """The first candidate, which a read uses."""
    unix_ms: int
    """The time of `revision`; 0 if it is unknown."""
    last_revision: int
    """The last candidate."""

    @property
    def is_certain(self) -> bool:
        """Whether there is only one candidate."""
        return self.revision == self.last_revision

    def warning(self) -> str:
        """Return the warning for a read at an uncertain time."""
        time = f" of {time_text(datetime.fromtimestamp(self.unix_ms / 1000, UTC))}" if self.unix_ms else ""
        return (
            f"the recorded times are imprecise here: using revision {self.revision}{time}, but the requested time may "
            f"include writes up to revision {self.last_revision}. Specify a revision to be exact"
        )

    def refusal(self, history_command: str = "meteora history") -> str:
        """Return the error message for an undo whose plan differs between the candidates."""
        return (
            "nothing was changed, because the recorded times are imprecise here, and the plan depends on them. "
            f"Instead of the time, give revision {self.revision} to revert the writes around it, revision "
            f"{self.last_revision} to keep them, or any in between: `{history_command}` lists the writes"
        )


def match_of(
    unix_ms: float, before: tuple[int, int], after: tuple[int, int], read_ms: float, outage_ms: float = 0
) -> Match:
    """Return the revisions that may have been current at `unix_ms`, within `TOLERANCE_MS`.

    `before` and `after` are the recorded (revision, timestamp) pairs around that time, and `read_ms` is when they were
    read. An outage may have delayed the timestamp in `after` by `outage_ms`.
    """
    (revision, before_ms), (next_revision, after_ms) = before, after
    first_write_ms = max(before_ms, after_ms - MARK_MS - outage_ms - _thinning_delay_ms(read_ms - after_ms))
    is_certain = unix_ms - first_write_ms <= TOLERANCE_MS
    # Downsampling never delays the timestamp of a revision that it keeps, such as `next_revision`.
    last_revision = next_revision if outage_ms else next_revision - 1
    return Match(revision, before_ms, revision if is_certain else max(revision, last_revision))


def _thinning_delay_ms(age_ms: float) -> int:
    """Estimate the maximum delay in milliseconds that downsampling adds to a timestamp of this age.

    The bound is two buckets, because a new leader's clock can move a timestamp into the next bucket. It is 0 if the
    buckets are no wider than `MARK_MS`.
    """
    width_ms = (1 << int(max(age_ms, 0) * THINNED_SHARE).bit_length()) // 2
    return 2 * width_ms if width_ms > MARK_MS else 0


def alters_plan(value: bytes | None, planned: kv_pb2.KeyValue | None) -> bool:
    """Return whether restoring `value` instead of `planned` changes an undo's result.

    None stands for an absent key. Return False if `planned` has a lease, because an undo skips such keys.
    """
    if planned is None:
        return value is not None
    return not planned.lease and planned.value != value
