from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meteora.pb import peer_pb2
from meteora.raft.entry import Entry, EntryKind
from meteora.raft.message import Message, MessageKind
from meteora.transport.codec import IncomingEntries, MalformedBatch
from meteora.transport.legacy import from_protobuf, to_protobuf
from meteora.transport.packed import HEAD, HEAD_BYTES, MAX_NUMBER, pack_batch, pack_message, unpack_batch

DATA = Path(__file__).parents[2] / "data"

SAMPLE = [
    Message(MessageKind.APPEND, 1, 2, 3, 6, 2, 5, (Entry(3, 7, b"put"), Entry(3, 8, b"", EntryKind.CONF_CHANGE))),
    Message(MessageKind.APPEND_RESPONSE, 1, 2, 3, index=9, log_term=1, reject=True, hint=4),
    Message(MessageKind.HEARTBEAT, 1, 2, MAX_NUMBER, commit=8, context=b"round"),
]
"""The messages in `packed-batch.bin`."""

WITHOUT_TERM = (MessageKind.PROPOSE, MessageKind.READ_INDEX, MessageKind.TRANSFER_LEADER)

numbers = st.integers(0, MAX_NUMBER)


@st.composite
def messages(draw: st.DrawFn) -> Message:
    """Messages that a member could send."""
    kind = draw(st.sampled_from(sorted(set(MessageKind) - {MessageKind.SNAPSHOT})))
    index, term = draw(numbers), 0 if kind in WITHOUT_TERM else draw(st.integers(1, MAX_NUMBER))
    has_entries = kind in (MessageKind.PROPOSE, MessageKind.APPEND)
    data = draw(st.lists(st.binary(max_size=64), max_size=4)) if has_entries else []
    return Message(
        kind,
        sender=1,
        receiver=2,
        term=term,
        index=index,
        log_term=draw(st.integers(0, term)),
        commit=draw(numbers),
        entries=tuple(
            Entry(term, at, each, draw(st.sampled_from(EntryKind))) for at, each in enumerate(data, index + 1)
        ),
        reject=draw(st.booleans()),
        hint=draw(numbers),
        context=draw(st.binary(max_size=32)),
    )


def packed(sent: list[Message]) -> bytes:
    return pack_batch([pack_message(message, {}) for message in sent])


def unpacked(batch: bytes) -> list[Message]:
    return unpack_batch(batch, 1, 2, IncomingEntries())


@given(st.lists(messages(), max_size=5))
def test_any_messages_arrive_as_they_were(sent: list[Message]) -> None:
    assert unpacked(packed(sent)) == sent


@given(st.lists(messages(), max_size=5))
def test_any_messages_survive_the_form_of_earlier_releases(sent: list[Message]) -> None:
    assert unpacked(from_protobuf(to_protobuf(pack_message(message, {})) for message in sent)) == sent


def test_earlier_releases_get_each_value_in_its_field() -> None:
    entry = Entry(3, 7, b"data")
    message = Message(MessageKind.APPEND, 1, 2, 3, 4, 5, 6, (entry,), reject=True, hint=8, context=b"c")
    assert to_protobuf(pack_message(message, {})) == peer_pb2.Message(
        kind=2, term=3, index=4, log_term=5, commit=6, entries=[entry.encode()], reject=True, hint=8, context=b"c"
    )


@given(messages())
def test_what_arrives_has_the_types_that_the_core_matches_on(sent: Message) -> None:
    (received,) = unpacked(packed([sent]))
    assert isinstance(received.kind, MessageKind)
    assert all(isinstance(entry.kind, EntryKind) for entry in received.entries)


def test_stored_sample_is_read_and_written_alike() -> None:
    stored = (DATA / "packed-batch.bin").read_bytes()
    assert unpacked(stored) == SAMPLE
    assert packed(SAMPLE) == stored


def test_head_has_the_stated_length() -> None:
    assert HEAD.size == HEAD_BYTES


def test_unknown_flag_is_ignored() -> None:
    batch = bytearray(packed(SAMPLE))
    batch[2] |= 0x80
    assert unpacked(bytes(batch)) == SAMPLE


@pytest.mark.parametrize("message", SAMPLE, ids=lambda message: message.kind.name)
def test_batch_that_ends_within_a_message_is_malformed(message: Message) -> None:
    batch = packed([message])
    for end in range(2, len(batch)):
        with pytest.raises(MalformedBatch, match="ends within a message"):
            unpacked(batch[:end])


def test_an_entry_for_several_peers_is_encoded_once() -> None:
    entry = Entry(3, 7, b"data")
    encoded: dict[int, bytes] = {}
    pack_message(Message(MessageKind.APPEND, 1, 2, entries=(entry,)), encoded)
    (first,) = encoded.values()
    pack_message(Message(MessageKind.APPEND, 1, 3, entries=(entry,)), encoded)
    assert encoded[id(entry)] is first


def test_entries_that_are_equal_but_not_the_same_are_told_apart() -> None:
    ours, theirs = Entry(0, 0, b"ours"), Entry(0, 0, b"theirs")
    (received,) = unpacked(packed([Message(MessageKind.PROPOSE, 1, 2, entries=(ours, theirs))]))
    assert received.entries == (ours, theirs)


def test_a_corrupt_entry_is_found_and_named() -> None:
    corrupt = bytearray(Entry(3, 7, b"data").encode())
    corrupt[-1] ^= 1
    batch = from_protobuf([peer_pb2.Message(kind=MessageKind.APPEND, entries=[bytes(corrupt)])])
    with pytest.raises(MalformedBatch, match="APPEND message: entry 7@3: checksum"):
        unpacked(batch)


@pytest.mark.parametrize("kind", [0, MessageKind.SNAPSHOT, max(MessageKind) + 1, 256 + MessageKind.PROPOSE])
def test_a_message_of_unknown_kind_is_malformed(kind: int) -> None:
    with pytest.raises(MalformedBatch, match=f"kind {kind} is not valid"):
        unpacked(from_protobuf([peer_pb2.Message(kind=kind)]))


@pytest.mark.parametrize(
    "message",
    [
        Message(MessageKind.HEARTBEAT, 1, 2),
        Message(MessageKind.PROPOSE, 1, 2, term=1),
        Message(MessageKind.HEARTBEAT, 1, 2, term=2**63),
        Message(MessageKind.HEARTBEAT, 1, 2, term=1, commit=2**64 - 1),
        Message(MessageKind.HEARTBEAT, 1, 2, term=1, entries=(Entry(1, 1),)),
        Message(MessageKind.APPEND, 1, 2, term=1, entries=(Entry(1, 2),)),
        Message(MessageKind.APPEND, 1, 2, term=1, entries=(Entry(1, 1), Entry(1, 1))),
        Message(MessageKind.APPEND, 1, 2, term=3, entries=(Entry(3, 1), Entry(2, 2))),
        Message(MessageKind.APPEND, 1, 2, term=3, log_term=2, index=1, entries=(Entry(1, 2),)),
        Message(MessageKind.APPEND, 1, 2, term=3, entries=(Entry(4, 1),)),
        Message(MessageKind.APPEND, 1, 2, term=3, index=1, log_term=4),
    ],
    ids=[
        "no term",
        "a term where none is",
        "a term that can't be counted on from",
        "a commit index, likewise",
        "entries where none are",
        "a gap before the entries",
        "an index twice",
        "terms that go back",
        "terms that go back at the first entry",
        "an entry of the future",
        "a base of the future",
    ],
)
def test_what_no_member_says_is_malformed(message: Message) -> None:
    with pytest.raises(MalformedBatch, match=f"^{message.kind.name} message"):
        unpacked(packed([message]))
