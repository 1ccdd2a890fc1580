"""Alarms that clients raise through etcd's API. Ordinary puts are rejected while an alarm is active.

Unlike the alarms that are derived from measured disk usage, these are stored in the replicated state.
"""

import struct
from typing import Final, NamedTuple

from meteora.errors import Corruption

ALARMS_KEY: Final = b"malarms"

_CHANGE: Final = struct.Struct(">QB")
_MEMBER: Final = struct.Struct(">Q")


class AlarmChange(NamedTuple):
    """A request to raise or clear an alarm."""

    member: int
    """Id of the member that the alarm is about, or 0 for none."""
    is_raised: bool

    def encode(self) -> bytes:
        """Encode the change as a command value."""
        return _CHANGE.pack(*self)


def decode_alarm_change(value: bytes) -> AlarmChange:
    """Return the change in a command. Raises `Corruption`."""
    if len(value) != _CHANGE.size or value[-1] > 1:
        raise Corruption(f"{value.hex()} is not a valid alarm change")
    member, is_raised = _CHANGE.unpack(value)
    return AlarmChange(member, bool(is_raised))


def encode_alarms(members: frozenset[int]) -> bytes:
    """Return the record under `ALARMS_KEY`: the members that have an alarm."""
    return b"".join(map(_MEMBER.pack, sorted(members)))


def decode_alarms(record: bytes | None) -> frozenset[int]:
    """Return the member ids in an `ALARMS_KEY` record. Raises `Corruption`."""
    if record is None:
        return frozenset()
    if len(record) % _MEMBER.size:
        raise Corruption(f"{record.hex()} is not a list of alarms")
    return frozenset(member for (member,) in _MEMBER.iter_unpack(record))
