"""Commands as bytes and back."""

import struct

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meteora.errors import Corruption
from meteora.state.command import Command, CommandKind, decode_batch, encode_batch, has_kind

numbers = st.integers(0, (1 << 64) - 1)
commands = st.builds(
    Command,
    transaction=st.none(),
    kind=st.sampled_from(CommandKind),
    client_id=numbers,
    sequence=numbers,
    first_outstanding=numbers,
    retry=st.booleans(),
    key=st.binary(max_size=50),
    value=st.binary(max_size=50),
)


def batch_of(*several: Command) -> bytes:
    return encode_batch(several)


PUT = Command(CommandKind.PUT, 7, 3, 2, False, b"key", b"value")
DELETE = Command(CommandKind.DELETE, 7, 4, 2, True, b"key")


@given(st.lists(commands))
def test_commands_come_back(several: list[Command]) -> None:
    assert decode_batch(batch_of(*several)) == several


@pytest.mark.parametrize("command", [PUT, DELETE])
def test_a_command_comes_back_with_the_types_of_its_fields(command: Command) -> None:
    (decoded,) = decode_batch(batch_of(command))
    assert [type(field) for field in decoded[:-1]] == [CommandKind, int, int, int, bool, bytes, bytes, bool]
    assert type(decoded) is Command


def test_a_batch_begins_with_its_version() -> None:
    assert batch_of() == b"\x01"


def test_the_bytes_of_a_command_never_change() -> None:
    """Commands in the logs of running clusters: a failure here means a new version of the format."""
    assert batch_of(PUT).hex() == (
        "01010000000000000000070000000000000003000000000000000200000003000000056b657976616c7565"
    )


def test_the_largest_key_and_value_come_back() -> None:
    command = PUT._replace(key=b"k" * 65_536, value=b"v" * 1_572_864)
    assert decode_batch(batch_of(command)) == [command]


def test_every_cut_of_a_batch_is_corruption() -> None:
    batch = batch_of(PUT, DELETE)
    whole = {1, len(batch_of(PUT)), len(batch)}
    for length in range(len(batch)):
        if length not in whole:
            with pytest.raises(Corruption):
                decode_batch(batch[:length])


def test_bytes_after_the_last_command_are_corruption() -> None:
    with pytest.raises(Corruption, match="command 1 of a batch can't be read"):
        decode_batch(batch_of(PUT) + b"x")


@pytest.mark.parametrize(
    ("position", "byte", "message"),
    [
        pytest.param(0, 2, "written by another release", id="version"),
        pytest.param(1, 0, "command 0 .* kind 0 .* another release", id="kind"),
        pytest.param(1, 255, "command 0 .* kind 255 .* another release", id="unknown kind"),
        pytest.param(2, 4, "command 0 .* flags 4, .* another release", id="flags"),
        pytest.param(27, 1, "is truncated in command 0", id="key length"),
        pytest.param(31, 255, "is truncated in command 0", id="value length"),
    ],
)
def test_a_field_that_cannot_be_is_corruption(position: int, byte: int, message: str) -> None:
    batch = bytearray(batch_of(PUT))
    batch[position] = byte
    with pytest.raises(Corruption, match=message):
        decode_batch(bytes(batch))


@pytest.mark.parametrize("number", [-1, 1 << 64])
def test_numbers_beyond_64_bits_cannot_be_encoded(number: int) -> None:
    for command in (
        PUT._replace(client_id=number),
        PUT._replace(sequence=number),
        PUT._replace(first_outstanding=number),
    ):
        with pytest.raises(struct.error):
            encode_batch([command])


@given(st.lists(commands), st.sampled_from(CommandKind))
def test_has_kind_agrees_with_decoding(several: list[Command], kind: CommandKind) -> None:
    assert has_kind(batch_of(*several), kind) == any(each.kind is kind for each in several)


def test_has_kind_skips_long_keys_and_values() -> None:
    filler = bytes([CommandKind.COMPACT])
    batch = batch_of(PUT._replace(key=filler * 0x0102, value=filler * 0x01020304), DELETE)
    assert [kind for kind in CommandKind if has_kind(batch, kind)] == [CommandKind.PUT, CommandKind.DELETE]


def test_has_kind_ignores_a_truncated_header() -> None:
    batch = batch_of(PUT, DELETE._replace(key=b""))
    assert not any(has_kind(batch[:end], CommandKind.DELETE) for end in range(len(batch)))
