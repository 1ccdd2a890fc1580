"""Which appends are held back, and what lets them go."""

import asyncio
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any

import pytest

from meteora.features import OWN_RELEASE
from meteora.node.commit_notices import HAS_WATCHES, HOLD_SECONDS, REPEAT_SECONDS, CommitNotices
from meteora.raft import Entry, Message, MessageKind
from meteora.state.keyspace.events import Selection
from meteora.testing.loop import SimulatedLoop
from tests.polling import until
from tests.unit.node.nodes import has_spread, three


def notice(commit: int, *, receiver: int = 2, index: int = 5, term: int = 3) -> Message:
    return Message(MessageKind.APPEND, 1, receiver, term, index, log_term=3, commit=commit)


def append(commit: int, *, receiver: int = 2, index: int = 5, term: int = 3) -> Message:
    entry = Entry(term, index + 1, b"data")
    return Message(MessageKind.APPEND, 1, receiver, term, index, log_term=3, commit=commit, entries=(entry,))


def heartbeat(receiver: int = 2) -> Message:
    return Message(MessageKind.HEARTBEAT, 1, receiver, 3)


def acknowledgement(index: int, *, term: int = 3, reject: bool = False, hint: int = 0) -> Message:
    return Message(MessageKind.APPEND_RESPONSE, 2, 1, term, index, reject=reject, hint=hint)


class Sent:
    """A leader's notices on virtual time, and what was sent of them."""

    def __init__(self) -> None:
        self.messages: list[Message] = []
        self._notices = CommitNotices(asyncio.get_running_loop())

    def send(self, *messages: Message) -> None:
        self._notices.send(messages, self.messages.extend)

    def hear(self, kind: MessageKind, sender: int = 2) -> None:
        self._notices.heard(Message(kind, sender, 1))

    def append_writes_of(self, sender: int, last_index: int) -> None:
        self.hear(MessageKind.PROPOSE, sender)
        self._notices.proposed(last_index)

    def hear_answer(self, message: Message) -> None:
        if self._notices.heard(message):
            self.send()

    def answer(self, *messages: Message, has_watches: bool = False) -> None:
        self.messages += self._notices.answers(messages, has_watches=has_watches)

    def drop(self) -> None:
        self._notices.drop()


def told(story: Callable[[Sent], Coroutine[Any, Any, None]]) -> None:
    async def run() -> None:
        await story(Sent())

    SimulatedLoop().run_until_complete(run())


def test_an_append_with_entries_goes_at_once() -> None:
    async def story(sent: Sent) -> None:
        sent.send(append(4))
        assert sent.messages == [append(4)]

    told(story)


def test_a_notice_goes_when_its_time_is_up() -> None:
    async def story(sent: Sent) -> None:
        sent.send(notice(5))
        assert sent.messages == []
        await asyncio.sleep(2 * HOLD_SECONDS)
        assert sent.messages == [notice(5)]

    told(story)


def test_each_notice_has_its_time() -> None:
    async def story(sent: Sent) -> None:
        for commit in (5, 6):
            sent.send(notice(commit))
            await asyncio.sleep(2 * HOLD_SECONDS)
        assert sent.messages == [notice(5), notice(6)]

    told(story)


def test_an_append_that_follows_on_takes_the_place_of_the_notice() -> None:
    async def story(sent: Sent) -> None:
        sent.send(notice(5))
        sent.send(append(5))
        await asyncio.sleep(2 * HOLD_SECONDS)
        assert sent.messages == [append(5)]

    told(story)


def test_of_two_notices_the_later_one_is_sent() -> None:
    async def story(sent: Sent) -> None:
        sent.send(notice(4), notice(5))
        await asyncio.sleep(2 * HOLD_SECONDS)
        assert sent.messages == [notice(5)]

    told(story)


@pytest.mark.parametrize(
    "other",
    [append(4), append(5, index=6), append(5, term=4), heartbeat()],
    ids=["of an older commit", "of a later place", "of another term", "of another kind"],
)
def test_what_does_not_tell_as_much_takes_the_notice_along_before_it(other: Message) -> None:
    async def story(sent: Sent) -> None:
        sent.send(notice(5))
        sent.send(other)
        assert sent.messages == [notice(5), other]

    told(story)


def test_what_goes_to_another_peer_leaves_a_notice_where_it_is() -> None:
    async def story(sent: Sent) -> None:
        sent.send(notice(5))
        sent.send(append(5, receiver=3))
        assert sent.messages == [append(5, receiver=3)]

    told(story)


def test_a_peer_that_sends_writes_is_told_at_once() -> None:
    async def story(sent: Sent) -> None:
        sent.append_writes_of(2, 5)
        sent.send(notice(4))
        sent.send(notice(5), notice(5, receiver=3))
        assert sent.messages == [notice(4), notice(5)]

    told(story)


def test_a_peer_that_knows_of_the_commit_of_its_writes_waits_again() -> None:
    async def story(sent: Sent) -> None:
        sent.append_writes_of(2, 4)
        sent.send(notice(4))
        sent.send(notice(5))
        assert sent.messages == [notice(4)]

    told(story)


def test_peer_is_told_at_once_while_it_has_watches() -> None:
    async def story(sent: Sent) -> None:
        sent.hear_answer(acknowledgement(3, hint=HAS_WATCHES))
        sent.send(notice(3), notice(3, receiver=3))
        sent.send(notice(4))
        sent.hear_answer(acknowledgement(5))
        sent.send(notice(5))
        assert sent.messages == [notice(3), notice(4)]

    told(story)


def test_first_watch_of_a_peer_releases_its_notice() -> None:
    async def story(sent: Sent) -> None:
        sent.send(notice(5), notice(5, receiver=3))
        sent.hear_answer(acknowledgement(5, hint=HAS_WATCHES))
        assert sent.messages == [notice(5)]

    told(story)


def test_append_of_the_same_pass_replaces_an_awaited_notice() -> None:
    async def story(sent: Sent) -> None:
        sent.hear_answer(acknowledgement(5, hint=HAS_WATCHES))
        sent.send(notice(5), append(5))
        assert sent.messages == [append(5)]

    told(story)


def test_hint_of_a_rejection_is_no_mark() -> None:
    async def story(sent: Sent) -> None:
        sent.hear_answer(acknowledgement(5, reject=True, hint=HAS_WATCHES))
        sent.send(notice(5))
        assert sent.messages == []

    told(story)


def test_mark_keeps_the_term_of_a_commit() -> None:
    async def story(sent: Sent) -> None:
        sent.answer(acknowledgement(5)._replace(log_term=2), has_watches=True)
        assert [message.log_term for message in sent.messages] == [2]

    told(story)


def test_node_with_watches_marks_only_acknowledgements() -> None:
    async def story(sent: Sent) -> None:
        rejection = acknowledgement(7, reject=True, hint=4)
        sent.answer(acknowledgement(5))
        sent.answer(acknowledgement(5), acknowledgement(5), rejection, has_watches=True)
        assert sent.messages == [acknowledgement(5), acknowledgement(5, hint=HAS_WATCHES), rejection]

    told(story)


def test_what_else_a_peer_sends_changes_nothing() -> None:
    async def story(sent: Sent) -> None:
        sent.hear(MessageKind.APPEND_RESPONSE)
        sent.append_writes_of(3, 5)
        sent.send(notice(5))
        assert sent.messages == []

    told(story)


def test_what_was_dropped_is_never_sent() -> None:
    async def story(sent: Sent) -> None:
        sent.send(notice(5))
        sent.drop()
        await asyncio.sleep(2 * HOLD_SECONDS)
        assert sent.messages == []

    told(story)


def test_an_acknowledgement_is_not_repeated_at_once() -> None:
    async def story(sent: Sent) -> None:
        sent.answer(acknowledgement(5), acknowledgement(5))
        assert sent.messages == [acknowledgement(5)]

    told(story)


def test_an_acknowledgement_is_repeated_in_time_however_often_it_is_asked_for() -> None:
    async def story(sent: Sent) -> None:
        for _ in range(3):
            sent.answer(acknowledgement(5))
            await asyncio.sleep(0.6 * REPEAT_SECONDS)
        assert sent.messages == [acknowledgement(5)] * 2

    told(story)


@pytest.mark.parametrize(
    "other",
    [acknowledgement(6), acknowledgement(5, term=4), acknowledgement(5, reject=True)],
    ids=["of another index", "of another term", "a rejection"],
)
def test_another_answer_goes_at_once(other: Message) -> None:
    async def story(sent: Sent) -> None:
        sent.answer(acknowledgement(5), other)
        assert sent.messages == [acknowledgement(5), other]

    told(story)


def test_a_snapshot_is_always_acknowledged() -> None:
    async def story(sent: Sent) -> None:
        sent.answer(acknowledgement(5))
        sent.hear(MessageKind.SNAPSHOT)
        sent.answer(acknowledgement(5))
        assert sent.messages == [acknowledgement(5)] * 2

    told(story)


def test_follower_with_a_watch_is_told_before_the_writer(tmp_path: Path) -> None:
    async def run() -> None:
        async with three(tmp_path, release=OWN_RELEASE) as trio:
            leader, follower = trio.leader, trio.followers[0].node
            follower.watches.open().watch(Selection(lambda _: b"", b"key"))
            for is_marked in (False, *[True] * 5):
                await leader.put(b"key")
                appends = trio.network.sent_by(leader.node.node_id, MessageKind.APPEND)
                told = max(each.commit for each in appends if each.receiver == follower.node_id)
                assert told == leader.node.status().commit_index or not is_marked
                await until(lambda: has_spread(leader.node.status()))

    asyncio.run(run())
