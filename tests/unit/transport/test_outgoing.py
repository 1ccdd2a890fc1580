import asyncio
import gc
import threading
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any, cast

import pytest

from meteora.http2.stream import STREAM_WINDOW_BYTES
from meteora.pb import peer_pb2
from meteora.pb.peer_pb2_grpc import PeerServiceServicer
from meteora.raft.message import Message, MessageKind
from meteora.transport.channel import KEEPALIVE_SECONDS
from meteora.transport.dialler import Dialler
from meteora.transport.interface import DiskUsage
from meteora.transport.outgoing import GrpcTransport
from meteora.transport.packed import pack_batch, pack_message
from meteora.transport.queue import MAX_QUEUED_BYTES
from tests.polling import until
from tests.unit.transport.peers import (
    SENDER,
    Cable,
    RecordingInbox,
    append,
    black_hole,
    heartbeat,
    listening,
    port_of,
    sending,
    serving,
    until_sent,
    unused_address,
)

MEBIBYTE = bytes(1024 * 1024)
ROOM = MAX_QUEUED_BYTES // len(MEBIBYTE)
"""How many appends of a mebibyte find room in one queue: each is a little longer than that."""
TOO_MANY = 2 * ROOM


class SlowPeer(PeerServiceServicer):
    """Lets everybody in, and reads nothing more until it is told to."""

    def __init__(self) -> None:
        self.may_read = asyncio.Event()
        self.has_entered = asyncio.Event()
        self.messages: list[peer_pb2.Message] = []

    async def Exchange(
        self, request_iterator: AsyncIterator[peer_pb2.Batch], context: object
    ) -> AsyncIterator[peer_pb2.Welcome]:
        yield peer_pb2.Welcome(node_id=2)
        self.has_entered.set()
        await self.may_read.wait()
        async for batch in request_iterator:
            self.messages += batch.messages


def test_what_room_a_node_has_arrives_although_nothing_else_is_sent() -> None:
    usage = DiskUsage(1, 2, 3, 4, is_over_quota=True, is_disk_low=False)

    async def story() -> None:
        inbox = RecordingInbox()
        async with listening(inbox) as address, sending(RecordingInbox(), {2: address}) as transport:
            transport.report_disk_usage(usage)
            await until(lambda: inbox.usages)
            assert inbox.usages == [(1, usage)]
            assert inbox.reports == []

    asyncio.run(story())


def test_a_report_arrives_although_nothing_else_is_sent() -> None:
    async def story() -> None:
        inbox = RecordingInbox()
        async with listening(inbox) as address, sending(RecordingInbox(), {2: address}) as transport:
            transport.report(b"state")
            await until(lambda: inbox.reports)
            assert inbox.reports == [(1, b"state")]
            assert inbox.messages == []

    asyncio.run(story())


def test_messages_arrive_whole_and_appends_in_order() -> None:
    async def story() -> None:
        inbox = RecordingInbox()
        async with listening(inbox) as address, sending(RecordingInbox(), {2: address}) as transport:
            sent = [append(index, data=b"value %d" % index) for index in range(1, 501)]
            for message in sent:
                transport.send([message])
                await asyncio.sleep(0)
            await until(lambda: len(inbox.messages) >= len(sent))
            assert inbox.messages == sent

    asyncio.run(story())


def test_what_is_sent_while_connecting_arrives() -> None:
    async def story() -> None:
        inbox = RecordingInbox()
        async with listening(inbox) as address, sending(RecordingInbox(), {2: address}) as transport:
            transport.send([heartbeat()])
            await until(lambda: inbox.batches)
            assert inbox.batches == [(1, [heartbeat()])]

    asyncio.run(story())


def test_messages_go_to_their_receivers_only() -> None:
    async def story() -> None:
        second, third = RecordingInbox(), RecordingInbox()
        async with (
            listening(second, 2) as address_2,
            listening(third, 3) as address_3,
            sending(RecordingInbox(), {2: address_2, 3: address_3}) as transport,
        ):
            transport.send([append(1, 2), append(2, 3), heartbeat(9)])
            await until(lambda: second.messages and third.messages)
            assert (second.messages, third.messages) == ([append(1, 2)], [append(2, 3)])

    asyncio.run(story())


def test_messages_of_one_call_share_a_batch() -> None:
    async def story() -> None:
        inbox = RecordingInbox()
        async with listening(inbox) as address, sending(RecordingInbox(), {2: address}) as transport:
            await until(lambda: not transport.disconnected())
            transport.send([append(index) for index in range(1, 101)])
            await until(lambda: inbox.batches)
            assert [len(messages) for _, messages in inbox.batches] == [100]

    asyncio.run(story())


class CountingLoop(asyncio.SelectorEventLoop):
    """Counts scheduled callbacks, among them the steps of tasks."""

    callbacks = 0

    def call_soon(self, *arguments: Any, **keywords: Any) -> asyncio.Handle:  # type: ignore[override]
        self.callbacks += 1
        return super().call_soon(*arguments, **keywords)


class Relay(RecordingInbox):
    """Has the next append sent whenever one arrives, up to the index `last`."""

    def __init__(self, last: int) -> None:
        super().__init__()
        self.last = last
        self.transport: GrpcTransport
        self.callbacks: list[int] = []
        """The loop's count at each arrival."""
        self.is_done = asyncio.Event()

    def receive(self, sender: int, messages: Sequence[Message], instance_id: int = 0) -> None:
        self.callbacks.append(cast(CountingLoop, asyncio.get_running_loop()).callbacks)
        index = messages[-1].entries[-1].index
        if index < self.last:
            self.transport.send([append(index + 1)])
        else:
            self.is_done.set()


def test_lone_message_wakes_no_task_and_schedules_nothing() -> None:
    async def story() -> None:
        relay = Relay(last=200)
        async with listening(relay) as address, sending(RecordingInbox(), {2: address}) as relay.transport:
            relay.transport.send([append(1)])
            await relay.is_done.wait()
        # The stream's beginning, and a ping on a slow machine, have some.
        assert relay.callbacks[-1] - relay.callbacks[0] < 20

    with asyncio.Runner(loop_factory=CountingLoop) as runner:
        runner.run(story())


def test_peer_of_this_release_gets_packed_bytes() -> None:
    async def story() -> None:
        async with listening(RecordingInbox()) as address, sending(RecordingInbox(), {2: address}) as transport:
            await until(lambda: not transport.disconnected())
            transport.send([append(1)])
            assert transport.links[2].bulk.sent_bytes == len(pack_batch([pack_message(append(1), {})]))

    asyncio.run(story())


def test_stalled_connection_bounds_packed_batches_and_keeps_order() -> None:
    async def story() -> None:
        inbox, ours, data = RecordingInbox(), RecordingInbox(), bytes(50_000)
        async with AsyncExitStack() as stack:
            cable = Cable(await stack.enter_async_context(listening(inbox)))
            transport = await stack.enter_async_context(
                sending(ours, {2: await stack.enter_async_context(cable.laid())})
            )
            await until(lambda: not transport.disconnected())
            outbox, count = transport.links[2].bulk, 0
            cable.cut()
            while not outbox.failures:
                count += 1
                transport.send([append(count, data=data)])
            assert outbox.sent_bytes <= STREAM_WINDOW_BYTES + 2 * len(data)
            cable.mend()
            await until(lambda: len(inbox.messages) == count - 1)
            assert [message.index for message in inbox.messages] == list(range(count - 1))

    asyncio.run(story())


def test_an_entry_far_longer_than_a_batch_arrives() -> None:
    async def story() -> None:
        inbox = RecordingInbox()
        async with listening(inbox) as address, sending(RecordingInbox(), {2: address}) as transport:
            large = append(1, data=12 * MEBIBYTE)
            transport.send([large])
            await until(lambda: inbox.messages)
            assert inbox.messages == [large]

    asyncio.run(story())


def test_an_entry_far_longer_than_a_batch_arrives_at_a_peer_that_takes_no_parts() -> None:
    """As releases before 0.3.0 are."""
    message = append(1, data=MEBIBYTE * 5)

    async def story() -> None:
        peer = SlowPeer()
        peer.may_read.set()
        async with serving(peer) as address, sending(RecordingInbox(), {2: address}) as transport:
            transport.send([message])
            await until(lambda: peer.messages)
            assert list(peer.messages[0].entries) == [message.entries[0].encode()]

    asyncio.run(story())


def test_a_full_queue_empties_without_anything_else_being_sent() -> None:
    async def story() -> None:
        inbox = RecordingInbox()
        async with listening(inbox) as address, sending(RecordingInbox(), {2: address}) as transport:
            await until_sent(transport, inbox)
            transport.send([append(index, data=MEBIBYTE) for index in range(1, ROOM)])
            await until(lambda: len([each for each in inbox.messages if each.entries]) == ROOM - 1)

    asyncio.run(story())


def test_a_peer_that_never_accepts_costs_the_others_nothing() -> None:
    async def story(nowhere: str) -> None:
        inbox = RecordingInbox()
        async with listening(inbox) as address, sending(RecordingInbox(), {2: address, 3: nowhere}) as transport:
            for index in range(1, TOO_MANY):
                transport.send([append(index, 3, data=MEBIBYTE), append(index, 2)])
            await until(lambda: len(inbox.messages) == TOO_MANY - 1)

    with black_hole() as nowhere:
        asyncio.run(story(nowhere))


def test_a_peer_that_does_not_read_costs_the_others_nothing() -> None:
    async def story() -> None:
        inbox, slow = RecordingInbox(), SlowPeer()
        async with (
            listening(inbox) as address,
            serving(slow) as slow_address,
            sending(RecordingInbox(), {2: address, 3: slow_address}) as transport,
        ):
            await slow.has_entered.wait()
            for index in range(1, TOO_MANY):
                transport.send([append(index, 3, data=MEBIBYTE), append(index, 2)])
            await until(lambda: len(inbox.messages) == TOO_MANY - 1)

    asyncio.run(story())


def test_what_finds_no_room_is_dropped_and_the_loss_is_told_once() -> None:
    async def story() -> None:
        ours, slow = RecordingInbox(), SlowPeer()
        async with serving(slow) as address, sending(ours, {2: address}) as transport:
            await until(lambda: not transport.disconnected())
            for index in range(1, TOO_MANY):
                transport.send([append(index, data=MEBIBYTE)])
            transport.send([heartbeat()])
            dropped = transport.links[2].bulk.failures
            assert 0 < dropped < TOO_MANY - ROOM
            slow.may_read.set()
            await until(lambda: len(slow.messages) == TOO_MANY - dropped)
            assert MessageKind.HEARTBEAT in [message.kind for message in slow.messages]
            assert ours.lost == [2]

    asyncio.run(story())


@pytest.mark.long
def test_a_loss_is_told_again_once_the_queue_was_empty() -> None:
    async def story() -> None:
        ours, slow = RecordingInbox(), SlowPeer()
        async with serving(slow) as address, sending(ours, {2: address}) as transport:
            slow.may_read.set()
            await slow.has_entered.wait()
            transport.send([append(index, data=MEBIBYTE) for index in range(1, TOO_MANY)])
            await until(lambda: len(slow.messages) == ROOM)
            assert ours.lost == [2]
            transport.send([append(index, data=MEBIBYTE) for index in range(1, TOO_MANY)])
            await until(lambda: len(slow.messages) == 2 * ROOM)
            assert ours.lost == [2, 2]

    asyncio.run(story())


def test_the_node_is_not_called_from_within_its_own_send() -> None:
    async def story(nowhere: str) -> None:
        ours = RecordingInbox()
        async with sending(ours, {2: nowhere}) as transport:
            transport.send([append(index, data=MEBIBYTE) for index in range(1, TOO_MANY)])
            assert ours.lost == []
            await until(lambda: ours.lost == [2])

    with black_hole() as nowhere:
        asyncio.run(story(nowhere))


@asynccontextmanager
async def stalled_bulk_stream(inbox: RecordingInbox, ours: RecordingInbox) -> AsyncIterator[GrpcTransport]:
    """Yield a connected transport whose second connection carries nothing."""
    async with listening(inbox) as address:
        cable = Cable(address)
        async with cable.laid() as near_end, sending(ours, {2: near_end}) as transport:
            await until(lambda: not transport.disconnected())
            cable.stall_newest()
            yield transport


def test_heartbeat_does_not_wait_behind_entries() -> None:
    async def story() -> None:
        inbox = RecordingInbox()
        async with stalled_bulk_stream(inbox, RecordingInbox()) as transport:
            transport.send([append(index, data=MEBIBYTE) for index in range(1, TOO_MANY)])
            transport.send([heartbeat()])
            await until(lambda: inbox.messages)
            assert inbox.messages == [heartbeat()]

    asyncio.run(story())


@pytest.mark.long
def test_dead_bulk_stream_is_replaced() -> None:
    async def story() -> None:
        inbox, ours = RecordingInbox(), RecordingInbox()
        async with stalled_bulk_stream(inbox, ours) as transport:
            await until(lambda: ours.lost and not transport.disconnected(), 30)
            transport.send([append(1)])
            await until(lambda: inbox.messages)

    asyncio.run(story())


def test_ping_does_not_confirm_data_that_it_overtook() -> None:
    async def story() -> None:
        async with serving(SlowPeer()) as address, sending(RecordingInbox(), {2: address}) as transport:
            await until(lambda: not transport.disconnected())
            link = transport.links[2]
            transport.send([append(1, data=bytes(4 * STREAM_WINDOW_BYTES))])
            link._ping_delay()
            await until(lambda: link._arrived_bytes)
            assert link._ping_delay() > 0

    asyncio.run(story())


@pytest.mark.long
def test_backlog_extends_the_keepalive() -> None:
    async def story() -> None:
        ours = RecordingInbox()
        async with stalled_bulk_stream(RecordingInbox(), ours) as transport:
            transport.send([append(1, data=2 * MEBIBYTE)])
            await asyncio.sleep(4 * KEEPALIVE_SECONDS)
            assert ours.lost == []

    asyncio.run(story())


def test_messages_flow_again_after_the_peer_restarted() -> None:
    async def story() -> None:
        inbox, ours = RecordingInbox(), RecordingInbox()
        async with AsyncExitStack() as stack:
            async with listening(inbox) as address:
                transport = await stack.enter_async_context(sending(ours, {2: address}))
                await until_sent(transport, inbox)
            await until(lambda: ours.lost)
            async with listening(inbox, port=port_of(address)):
                await until_sent(transport, inbox)

    asyncio.run(story())


def test_what_was_queued_for_a_dead_peer_is_not_sent_when_it_is_back() -> None:
    async def story() -> None:
        inbox, ours = RecordingInbox(), RecordingInbox()
        address = unused_address()
        async with sending(ours, {2: address}) as transport:
            transport.send([append(1)])
            await until(lambda: ours.lost)
            async with listening(inbox, port=port_of(address)):
                await until_sent(transport, inbox)
                assert append(1) not in inbox.messages

    asyncio.run(story())


@pytest.mark.long
def test_a_peer_that_hangs_is_noticed_without_anything_being_sent() -> None:
    async def story() -> None:
        inbox, ours = RecordingInbox(), RecordingInbox()
        async with AsyncExitStack() as stack:
            cable = Cable(await stack.enter_async_context(listening(inbox)))
            near_end = await stack.enter_async_context(cable.laid())
            transport = await stack.enter_async_context(sending(ours, {2: near_end}))
            await until_sent(transport, inbox)
            cable.cut()
            await until(lambda: ours.lost)

    asyncio.run(story())


def test_a_peer_whose_address_changed_is_dialled_there() -> None:
    async def story() -> None:
        before, after = RecordingInbox(), RecordingInbox()
        async with (
            listening(before) as old_address,
            listening(after) as new_address,
            sending(RecordingInbox(), {2: old_address}) as transport,
        ):
            await until_sent(transport, before)
            transport.set_peers({2: new_address})
            await until_sent(transport, after)

    asyncio.run(story())


def test_a_peer_that_stays_is_not_disturbed_when_others_come_and_go() -> None:
    async def story() -> None:
        inbox, ours = RecordingInbox(), RecordingInbox()
        async with listening(inbox) as address, sending(ours, {2: address}) as transport:
            await until_sent(transport, inbox)
            transport.set_peers({2: address, 3: unused_address()})
            await until(lambda: ours.lost)
            transport.set_peers({2: address})
            await until_sent(transport, inbox)
            assert 2 not in ours.lost

    asyncio.run(story())


def test_nothing_is_sent_to_a_peer_that_was_taken_away() -> None:
    async def story() -> None:
        taken_away, stays = RecordingInbox(), RecordingInbox()
        async with (
            listening(taken_away, 2) as address_2,
            listening(stays, 3) as address_3,
            sending(RecordingInbox(), {2: address_2, 3: address_3}) as transport,
        ):
            await until_sent(transport, taken_away, 2)
            transport.set_peers({3: address_3})
            transport.send([append(1, 2)])
            await until_sent(transport, stays, 3)
            assert append(1, 2) not in taken_away.messages

    asyncio.run(story())


def test_a_wildcard_address_can_be_dialled() -> None:
    async def story() -> None:
        inbox = RecordingInbox()
        async with listening(inbox) as address:
            wildcard = f"0.0.0.0:{port_of(address)}"
            async with sending(RecordingInbox(), {2: wildcard}) as transport:
                await until_sent(transport, inbox)

    asyncio.run(story())


def test_closing_leaves_no_task_and_no_thread_behind() -> None:
    async def story(nowhere: str) -> None:
        inbox = RecordingInbox()
        async with listening(inbox) as address:
            transport = GrpcTransport(SENDER, RecordingInbox(), Dialler())
            transport.set_peers({2: address, 3: nowhere, 4: unused_address()})
            await until_sent(transport, inbox)
            await transport.close()
        await until(lambda: asyncio.all_tasks() == {asyncio.current_task()})

    threads = set(threading.enumerate())
    with black_hole() as nowhere:
        asyncio.run(story(nowhere))
    gc.collect()
    assert set(threading.enumerate()) <= threads


def test_what_is_sent_after_closing_is_dropped() -> None:
    async def story() -> None:
        inbox = RecordingInbox()
        async with listening(inbox) as address:
            async with sending(RecordingInbox(), {2: address}) as transport:
                await until_sent(transport, inbox)
            transport.send([append(1)])
            async with sending(RecordingInbox(), {2: address}) as another:
                await until_sent(another, inbox)
            assert append(1) not in inbox.messages

    asyncio.run(story())
