import asyncio
import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

import grpc
import pytest

from meteora.pb import peer_pb2
from meteora.pb.peer_pb2_grpc import PeerServiceStub
from meteora.raft.entry import Entry
from meteora.raft.message import MessageKind
from meteora.transport import intake
from meteora.transport.codec import PROTOCOL_VERSION
from meteora.transport.interface import Refusal
from meteora.transport.packed import pack_batch, pack_message
from tests.polling import until
from tests.unit.transport.peers import (
    CLUSTER,
    SENDER,
    RecordingInbox,
    events_of,
    heartbeat,
    listening,
    sending,
    until_sent,
)

HEARTBEAT = peer_pb2.Message(kind=MessageKind.HEARTBEAT, term=3)


def batch(*messages: peer_pb2.Message, **header: int) -> peer_pb2.Batch:
    """A batch from node 1 to node 2, but for what `header` says."""
    correct = {"protocol_version": PROTOCOL_VERSION, "cluster_id": CLUSTER, "sender": 1, "receiver": 2}
    return peer_pb2.Batch(**(correct | header), messages=messages)


def batch_with(part: peer_pb2.EntryPart, *messages: peer_pb2.Message) -> peer_pb2.Batch:
    """A batch that carries a part of an entry."""
    parted = batch(*messages)
    parted.entry_part.CopyFrom(part)
    return parted


def corrupt_append() -> peer_pb2.Message:
    encoded = bytearray(Entry(3, 7, b"data").encode())
    encoded[-1] ^= 1
    return peer_pb2.Message(kind=MessageKind.APPEND, entries=[bytes(encoded)])


@asynccontextmanager
async def stream_to(
    inbox: RecordingInbox,
) -> AsyncIterator[grpc.aio.StreamStreamCall[peer_pb2.Batch, peer_pb2.Welcome]]:
    """A stream to node 2, on which nothing was said yet."""
    async with listening(inbox) as address, grpc.aio.insecure_channel(address) as channel:
        yield PeerServiceStub(channel).Exchange()


def test_who_introduces_itself_is_welcomed() -> None:
    async def story() -> None:
        async with stream_to(RecordingInbox()) as call:
            await call.write(batch())
            welcome = peer_pb2.Welcome(node_id=2, takes_parts=True, takes_packed=True, promises=peer_pb2.Promises())
            assert await call.read() == welcome

    asyncio.run(story())


def test_an_introduction_is_no_message_for_the_node() -> None:
    async def story() -> None:
        inbox = RecordingInbox()
        async with stream_to(inbox) as call:
            await call.write(batch())
            await call.write(batch(HEARTBEAT))
            await until(lambda: inbox.batches)
            assert [len(messages) for _, messages in inbox.batches] == [1]

    asyncio.run(story())


@pytest.mark.parametrize(
    ("header", "refusal", "detail"),
    [
        (
            {"protocol_version": PROTOCOL_VERSION + 1},
            Refusal.PROTOCOL_VERSION,
            "node 2 speaks version 1 of the protocol, not 2",
        ),
        (
            {"cluster_id": 0xBAD},
            Refusal.FOREIGN_CLUSTER,
            "node 2 belongs to cluster 0000000000005eed, not 0000000000000bad",
        ),
        (
            {"receiver": 3},
            Refusal.WRONG_RECEIVER,
            "this is node 2, not node 3: the address is outdated, or two nodes share it",
        ),
        (
            {"sender": 2},
            Refusal.FORGED_SENDER,
            "node 2 can't be the sender of a message to node 2",
        ),
        (
            {"sender": 0},
            Refusal.FORGED_SENDER,
            "node 0 can't be the sender of a message to node 2",
        ),
        (
            {"sender": 9},
            Refusal.REMOVED_SENDER,
            "node 9 was removed from the cluster",
        ),
        (
            {"sender": 8},
            Refusal.RELEASE_TOO_OLD,
            "node 8 runs an older release, but this cluster requires a higher feature level: start it with the same "
            "release and options as "
            "the other members",
        ),
    ],
)
@pytest.mark.parametrize("is_first", [True, False], ids=["first batch", "later batch"])
def test_a_refusal_has_a_reason_for_people_and_one_for_programs(
    header: dict[str, int], refusal: Refusal, detail: str, is_first: bool
) -> None:
    async def story() -> None:
        inbox = RecordingInbox()
        inbox.refusals |= {8: Refusal.RELEASE_TOO_OLD, 9: Refusal.REMOVED_SENDER}
        async with stream_to(inbox) as call:
            if not is_first:
                await call.write(batch())
                await call.read()
            await call.write(batch(HEARTBEAT, **header))
            assert (await call.code(), await call.details()) == (grpc.StatusCode.FAILED_PRECONDITION, detail)
            assert (await call.trailing_metadata())["meteora-refusal"] == refusal.value
            assert inbox.batches == []

    asyncio.run(story())


def test_a_node_that_is_removed_while_its_stream_is_open_is_refused_from_then_on() -> None:
    async def story() -> None:
        inbox = RecordingInbox()
        async with stream_to(inbox) as call:
            await call.write(batch(HEARTBEAT))
            await call.read()
            await until(lambda: inbox.batches)
            inbox.refusals[1] = Refusal.REMOVED_SENDER
            await call.write(batch(HEARTBEAT))
            assert await call.code() == grpc.StatusCode.FAILED_PRECONDITION
            assert len(inbox.batches) == 1

    asyncio.run(story())


def test_the_node_is_asked_about_the_instance_that_sends() -> None:
    async def story() -> None:
        inbox = RecordingInbox()
        async with listening(inbox) as address, sending(RecordingInbox(), {2: address}) as transport:
            await until_sent(transport, inbox)
            assert inbox.instance_ids == {1: SENDER.instance_id}

    asyncio.run(story())


@pytest.mark.parametrize("stated", ["", "-1", "seven", "9" * 5000])
def test_an_instance_id_that_makes_no_sense_is_as_good_as_none(stated: str) -> None:
    async def story() -> None:
        inbox = RecordingInbox()
        async with listening(inbox) as address, grpc.aio.insecure_channel(address) as channel:
            call = PeerServiceStub(channel).Exchange(metadata=(("meteora-instance", stated),))
            await call.write(batch())
            await call.read()
            assert inbox.instance_ids == {1: 0}

    asyncio.run(story())


def test_a_foreign_cluster_is_logged_once_however_often_it_tries(caplog: pytest.LogCaptureFixture) -> None:
    async def story() -> None:
        theirs = RecordingInbox()
        async with (
            listening(RecordingInbox(), cluster_id=0xBAD) as address,
            sending(theirs, {2: address}),
        ):
            await until(lambda: len(theirs.lost) == 3)

    caplog.set_level(logging.INFO, "meteora.transport")
    asyncio.run(story())
    (refused,) = [event for event in events_of(caplog) if event.startswith("peer refused")]
    assert "sender=1 sender_address=ipv4:127.0.0.1:" in refused
    assert "reason=foreign-cluster" in refused


def test_a_batch_with_a_corrupt_entry_is_dropped_whole_and_ends_the_stream(caplog: pytest.LogCaptureFixture) -> None:
    async def story() -> None:
        inbox = RecordingInbox()
        async with stream_to(inbox) as call:
            await call.write(batch(HEARTBEAT, corrupt_append()))
            assert await call.code() == grpc.StatusCode.DATA_LOSS
            assert inbox.batches == []

    asyncio.run(story())
    (event,) = events_of(caplog)
    assert event.startswith("batch dropped sender=1")
    assert "entry 7@3: checksum" in event


@pytest.mark.parametrize(
    ("parts", "why"),
    [
        pytest.param([], "missing one of its entries", id="none"),
        pytest.param(
            [peer_pb2.EntryPart(data=bytes(30), is_last=True)], "corrupt chunked entry: entry 0@0", id="damaged"
        ),
        pytest.param([peer_pb2.EntryPart(data=bytes(30))], "missing one of its entries", id="not all"),
        pytest.param([peer_pb2.EntryPart(data=bytes(30))] * 4, "a message exceeds 100 bytes", id="too long"),
    ],
)
def test_an_entry_whose_parts_make_no_sense_ends_the_stream(
    parts: list[peer_pb2.EntryPart], why: str, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(intake, "MAX_PARTS_BYTES", 100)

    async def story() -> None:
        inbox = RecordingInbox()
        async with stream_to(inbox) as call:
            await call.write(batch())
            await call.read()
            for part in parts[:-1]:
                await call.write(batch_with(part))
            message = peer_pb2.Message(kind=MessageKind.APPEND, term=3, entries=[b""])
            await call.write(batch_with(parts[-1], message) if parts else batch(message))
            assert await call.code() == grpc.StatusCode.DATA_LOSS
            assert inbox.batches == []

    asyncio.run(story())
    assert why in caplog.text


def test_entries_that_are_not_whole_are_bounded_on_all_streams_together(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(intake, "MAX_INCOMPLETE_BYTES", 100)
    part = peer_pb2.EntryPart(data=bytes(60))

    async def story() -> None:
        async with listening(RecordingInbox()) as address, grpc.aio.insecure_channel(address) as channel:
            first, second = PeerServiceStub(channel).Exchange(), PeerServiceStub(channel).Exchange()
            for stream in (first, second):
                await stream.write(batch())
                await stream.read()
                await stream.write(batch_with(part))
            assert await second.code() == grpc.StatusCode.DATA_LOSS
            first.cancel()
            # The data of the first one are freed when it disconnects.
            while True:
                third = PeerServiceStub(channel).Exchange()
                await third.write(batch())
                await third.read()
                await third.write(batch_with(part))
                await third.write(batch(corrupt_append()))
                if "entry 7@3: checksum" in (await third.details() or ""):
                    break

    asyncio.run(story())
    assert "more than 100 bytes of incomplete messages" in caplog.text


def test_one_stream_that_is_ended_leaves_the_others_open() -> None:
    async def story() -> None:
        inbox = RecordingInbox()
        async with listening(inbox) as address, grpc.aio.insecure_channel(address) as channel:
            healthy, broken = PeerServiceStub(channel).Exchange(), PeerServiceStub(channel).Exchange()
            await healthy.write(batch())
            await broken.write(batch(corrupt_append()))
            assert await broken.code() == grpc.StatusCode.DATA_LOSS
            await healthy.write(batch(HEARTBEAT))
            await until(lambda: inbox.batches)

    asyncio.run(story())


def test_the_inbox_learns_where_a_sender_can_be_reached() -> None:
    async def scenario() -> None:
        inbox = RecordingInbox()
        async with listening(inbox) as address, sending(RecordingInbox(), {2: address}):
            await until(lambda: inbox.addresses == {1: SENDER.raft_address})

    asyncio.run(scenario())


def test_the_inbox_learns_what_a_sender_runs() -> None:
    async def scenario() -> None:
        inbox = RecordingInbox()
        async with listening(inbox) as address, sending(RecordingInbox(), {2: address}):
            await until(lambda: inbox.releases == {1: SENDER.release})

    asyncio.run(scenario())


def test_sender_of_packed_batches_is_refused_once_removed() -> None:
    async def story() -> None:
        inbox, ours = RecordingInbox(), RecordingInbox()
        async with listening(inbox) as address, sending(ours, {2: address}) as transport:
            await until_sent(transport, inbox)
            inbox.refusals[1] = Refusal.REMOVED_SENDER
            transport.send([heartbeat(commit=9)])
            await until(lambda: ours.refused_by)
            assert heartbeat(commit=9) not in inbox.messages

    asyncio.run(story())


PACKED = pack_batch([pack_message(heartbeat(), {})])


@pytest.mark.parametrize(
    ("batches", "code"),
    [
        pytest.param([PACKED], grpc.StatusCode.INTERNAL, id="packed before the introduction"),
        pytest.param([batch().SerializeToString(), PACKED[:-1]], grpc.StatusCode.DATA_LOSS, id="cut short"),
        pytest.param([batch().SerializeToString(), b"\xff"], grpc.StatusCode.DATA_LOSS, id="of neither form"),
    ],
)
def test_unreadable_batch_ends_the_stream(batches: list[bytes], code: grpc.StatusCode) -> None:
    async def story() -> None:
        inbox = RecordingInbox()
        async with listening(inbox) as address, grpc.aio.insecure_channel(address) as channel:
            call = channel.stream_stream("/meteora.peer.PeerService/Exchange")()
            for each in batches:
                await call.write(each)
                with suppress(grpc.aio.AioRpcError):
                    await call.read()
            assert await call.code() == code
            assert inbox.batches == []

    asyncio.run(story())
