"""Alarms that programs raise: part of the state."""

from pathlib import Path

import pytest

from meteora.errors import Corruption
from meteora.features import LEVEL_OF_REVISIONS
from meteora.state.alarms import AlarmChange, decode_alarm_change, decode_alarms, encode_alarms
from meteora.state.check import check_state
from meteora.state.command import Command, CommandKind, encode_batch, raise_level
from meteora.state.proposals import refusal_of
from tests.unit.state.state_machines import entry_of, opened


def set_alarm(member: int, *, is_raised: bool) -> Command:
    return Command(CommandKind.SET_ALARM, 0, 0, 0, False, b"", AlarmChange(member, is_raised).encode())


def test_alarms_outlast_a_restart_until_they_are_ended(tmp_path: Path) -> None:
    with opened(tmp_path / "kv") as machine:
        machine.apply([entry_of(1, raise_level(LEVEL_OF_REVISIONS))])
        machine.apply([entry_of(2, set_alarm(3, is_raised=True), set_alarm(1, is_raised=True))])
    with opened(tmp_path / "kv") as machine:
        assert machine.alarms == {1, 3}
        machine.apply([entry_of(3, set_alarm(3, is_raised=False), set_alarm(2, is_raised=False))])
        assert machine.alarms == {1}


def test_state_with_alarms_is_sound(tmp_path: Path) -> None:
    with opened(tmp_path / "kv") as machine:
        machine.apply([entry_of(1, raise_level(LEVEL_OF_REVISIONS))])
        machine.apply([entry_of(2, set_alarm(1, is_raised=True))])
    faults: list[str] = []
    check_state(tmp_path / "kv", faults.append)
    assert faults == []


@pytest.mark.parametrize("value", [b"", b"\x00" * 8, b"\x00" * 8 + b"\x02", b"\x00" * 10])
def test_malformed_change_is_not_proposed(value: bytes) -> None:
    command = Command(CommandKind.SET_ALARM, 0, 0, 0, False, b"", value)
    assert refusal_of(encode_batch([command]), LEVEL_OF_REVISIONS).endswith("is not a valid alarm change")


def test_alarms_need_the_level_of_revisions() -> None:
    assert refusal_of(encode_batch([set_alarm(1, is_raised=True)]), LEVEL_OF_REVISIONS - 1)


def test_encodings_are_read_back() -> None:
    assert decode_alarms(encode_alarms(frozenset({2, 1 << 63}))) == {2, 1 << 63}
    assert decode_alarm_change(AlarmChange(7, True).encode()) == AlarmChange(7, True)
    with pytest.raises(Corruption):
        decode_alarms(b"\x00")
