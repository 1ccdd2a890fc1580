import asyncio
import gc
import sys
from collections.abc import Callable
from typing import Any

import pytest

from meteora.errors import NotApplied, NotRead, Overloaded
from meteora.node.requests import reads as module
from meteora.node.requests.reads import ReadRounds
from meteora.state.keyspace.reader import PendingRead

DEADLINE = 100.0


def with_rounds(story: Callable[[ReadRounds], None]) -> None:
    async def run() -> None:
        story(ReadRounds(asyncio.get_running_loop(), node_id=1, run_id=5, running=[]))

    asyncio.run(run())


def answerable(rounds: ReadRounds, applied: int) -> list[bytes]:
    """Release the reads of an index, which run from then on, and return their keys."""
    running = rounds._running
    assert isinstance(running, list)
    before = len(running)

    def run(reads: list[PendingRead]) -> list[PendingRead]:
        running.extend(reads)
        return []

    rounds.release(applied, run)
    return [read.key for read in running[before:]]


def test_all_reads_that_wait_share_one_round() -> None:
    def story(rounds: ReadRounds) -> None:
        rounds.add(b"a", DEADLINE)
        rounds.add(b"b", DEADLINE)
        rounds.confirm(rounds.begin_round(now=1.0), index=4)
        assert answerable(rounds, 4) == [b"a", b"b"]

    with_rounds(story)


def test_a_read_waits_until_the_index_of_its_round_is_applied() -> None:
    def story(rounds: ReadRounds) -> None:
        rounds.add(b"a", DEADLINE)
        rounds.confirm(rounds.begin_round(now=1.0), index=4)
        assert (answerable(rounds, 3), answerable(rounds, 4)) == ([], [b"a"])

    with_rounds(story)


def test_a_stale_read_is_answered_from_what_is_applied_and_wants_no_round() -> None:
    def story(rounds: ReadRounds) -> None:
        rounds.add(b"a", DEADLINE, serializable=True)
        assert (rounds.wants_round, answerable(rounds, 0)) == (False, [b"a"])

    with_rounds(story)


def test_a_stale_read_leaves_those_alone_that_wait_for_a_round() -> None:
    def story(rounds: ReadRounds) -> None:
        rounds.add(b"a", DEADLINE)
        rounds.add(b"b", DEADLINE, serializable=True)
        assert (rounds.wants_round, answerable(rounds, 0)) == (True, [b"b"])

    with_rounds(story)


def test_a_read_is_taken_once() -> None:
    def story(rounds: ReadRounds) -> None:
        rounds.add(b"a", DEADLINE)
        rounds.confirm(rounds.begin_round(now=1.0), index=4)
        answerable(rounds, 4)
        assert answerable(rounds, 5) == []

    with_rounds(story)


def test_a_read_that_comes_while_a_round_is_under_way_waits_for_the_next_one() -> None:
    def story(rounds: ReadRounds) -> None:
        rounds.add(b"a", DEADLINE)
        context = rounds.begin_round(now=1.0)
        rounds.add(b"b", DEADLINE)
        assert not rounds.wants_round
        rounds.confirm(context, index=4)
        assert answerable(rounds, 4) == [b"a"]
        assert rounds.wants_round

    with_rounds(story)


def test_rounds_that_are_confirmed_are_answered_each_at_its_own_index() -> None:
    def story(rounds: ReadRounds) -> None:
        for key, index in ((b"a", 4), (b"b", 9)):
            rounds.add(key, DEADLINE)
            rounds.confirm(rounds.begin_round(now=1.0), index)
        assert [answerable(rounds, applied) for applied in (4, 8, 9)] == [[b"a"], [], [b"b"]]

    with_rounds(story)


def test_no_round_is_wanted_while_nobody_reads() -> None:
    def story(rounds: ReadRounds) -> None:
        assert not rounds.wants_round

    with_rounds(story)


def test_a_round_that_got_lost_is_asked_again() -> None:
    def story(rounds: ReadRounds) -> None:
        rounds.add(b"a", DEADLINE)
        rounds.begin_round(now=1.0)
        rounds.ask_again(not_since=1.0)
        rounds.confirm(rounds.begin_round(now=2.0), index=4)
        assert answerable(rounds, 4) == [b"a"]

    with_rounds(story)


def test_a_round_that_was_asked_for_lately_is_not_given_up() -> None:
    def story(rounds: ReadRounds) -> None:
        rounds.add(b"a", DEADLINE)
        context = rounds.begin_round(now=1.0)
        rounds.ask_again(not_since=0.9)
        rounds.confirm(context, index=4)
        assert answerable(rounds, 4) == [b"a"]

    with_rounds(story)


def test_late_answer_confirms_the_reads_that_it_was_asked_for() -> None:
    # Where answers take longer than the patience for them, no read would ever be answered otherwise.
    def story(rounds: ReadRounds) -> None:
        rounds.add(b"a", DEADLINE)
        late = rounds.begin_round(now=1.0)
        rounds.ask_again(not_since=1.0)
        rounds.add(b"b", DEADLINE)
        rounds.begin_round(now=2.0)
        rounds.confirm(late, index=4)
        assert answerable(rounds, 4) == [b"a"]

    with_rounds(story)


def test_late_answer_counts_before_the_next_question() -> None:
    def story(rounds: ReadRounds) -> None:
        rounds.add(b"a", DEADLINE)
        late = rounds.begin_round(now=1.0)
        rounds.ask_again(not_since=1.0)
        rounds.confirm(late, index=4)
        assert (answerable(rounds, 4), rounds.wants_round) == ([b"a"], False)

    with_rounds(story)


def test_answer_confirms_the_reads_of_earlier_rounds_too() -> None:
    def story(rounds: ReadRounds) -> None:
        rounds.add(b"a", DEADLINE)
        rounds.begin_round(now=1.0)
        rounds.ask_again(not_since=1.0)
        rounds.add(b"b", DEADLINE)
        rounds.confirm(rounds.begin_round(now=2.0), index=4)
        assert answerable(rounds, 4) == [b"a", b"b"]

    with_rounds(story)


def test_answer_to_another_run_of_the_node_confirms_nothing() -> None:
    async def run() -> None:
        loop = asyncio.get_running_loop()
        before, rounds = (ReadRounds(loop, node_id=1, run_id=instance, running=[]) for instance in (4, 5))
        for each in (before, rounds):
            each.add(b"a", DEADLINE)
        late = before.begin_round(now=1.0)
        rounds.begin_round(now=1.0)
        rounds.confirm(late, index=4)
        assert answerable(rounds, 4) == []

    asyncio.run(run())


def test_no_two_rounds_have_the_same_context() -> None:
    def contexts(node_id: int, instance_id: int) -> list[bytes]:
        async def run() -> list[bytes]:
            rounds = ReadRounds(asyncio.get_running_loop(), node_id, instance_id, [])
            return [rounds.begin_round(now=1.0) for _ in range(3)]

        return asyncio.run(run())

    assert len({*contexts(1, 1), *contexts(1, 2), *contexts(2, 1)}) == 9


def test_a_read_that_is_not_answered_in_time_was_certainly_not_done() -> None:
    def story(rounds: ReadRounds) -> None:
        result = rounds.add(b"a", DEADLINE)
        rounds.expire(DEADLINE, "no leader")
        assert isinstance(error := result.exception(), NotApplied)
        assert str(error) == "no leader: the read did not complete, try again"

    with_rounds(story)


def in_each_stage(rounds: ReadRounds, deadline: float) -> list[asyncio.Future[bytes | None]]:
    """A read that is looked up, one that is confirmed, one that is asked for, one that waits."""
    looked_up = rounds.add(b"k", deadline, serializable=True)
    answerable(rounds, 0)
    confirmed = rounds.add(b"a", deadline)
    rounds.confirm(rounds.begin_round(now=1.0), index=4)
    asked = rounds.add(b"b", deadline)
    rounds.begin_round(now=1.0)
    return [looked_up, confirmed, asked, rounds.add(b"c", deadline)]


def test_reads_expire_wherever_they_are() -> None:
    def story(rounds: ReadRounds) -> None:
        results = in_each_stage(rounds, DEADLINE)
        rounds.expire(DEADLINE, "why")
        assert [type(result.exception()) for result in results] == [NotRead, *[NotApplied] * 3]
        # A read takes up its place until the disk has answered.
        assert len(rounds) == 1

    with_rounds(story)


def test_reads_wait_until_their_deadline() -> None:
    def story(rounds: ReadRounds) -> None:
        results = in_each_stage(rounds, DEADLINE)
        rounds.expire(DEADLINE - 0.1, "why")
        assert not any(result.done() for result in results)

    with_rounds(story)


def test_giving_up_answers_before_the_deadline() -> None:
    def story(rounds: ReadRounds) -> None:
        results = in_each_stage(rounds, DEADLINE)
        rounds.fail_all_pending("the node is stopping")
        assert all("the node is stopping" in str(result.exception()) for result in results)

    with_rounds(story)


def test_a_read_whose_caller_went_is_dropped_wherever_it_is() -> None:
    def story(rounds: ReadRounds) -> None:
        _, *results = in_each_stage(rounds, DEADLINE)
        for result in results:
            result.cancel()
        rounds.expire(0.0, "why")
        assert len(rounds) == 1

    with_rounds(story)


def test_reads_are_bounded_wherever_they_are(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "MAX_PENDING_READS", 4)

    def story(rounds: ReadRounds) -> None:
        in_each_stage(rounds, DEADLINE)
        with pytest.raises(Overloaded, match="4 reads are already pending: try again later"):
            rounds.add(b"d", DEADLINE)

    with_rounds(story)


def lines_run(function: Callable[[], object]) -> int:
    """How many lines of Python a call runs, its loops counted each time round."""
    lines = 0

    def trace(_: object, event: str, argument: object) -> Any:
        nonlocal lines
        lines += event == "line"
        return trace

    before = sys.gettrace()
    gc.disable()  # A collection would add the lines of its callbacks and finalizers.
    sys.settrace(trace)
    try:
        function()
    finally:
        sys.settrace(before)
        gc.enable()
    return lines


def test_a_read_takes_no_longer_for_those_that_are_pending() -> None:
    # One message may bring a thousand of them, and the loop does nothing else meanwhile.
    def story(rounds: ReadRounds) -> None:
        first = lines_run(lambda: rounds.add(b"a", DEADLINE, serializable=True))
        for index in range(100):
            rounds.add(b"b", DEADLINE, serializable=True)
            rounds.add(b"c", DEADLINE)
            rounds.confirm(rounds.begin_round(now=1.0), index)
            answerable(rounds, index // 2)
        assert lines_run(lambda: rounds.add(b"a", DEADLINE, serializable=True)) == first

    with_rounds(story)


def test_the_reads_that_are_pending_are_counted_wherever_they_are() -> None:
    def story(rounds: ReadRounds) -> None:
        for number in range(12):
            rounds.add(b"%d" % number, DEADLINE + number % 2)
        rounds.confirm(rounds.begin_round(now=1.0), index=4)
        rounds.add(b"stale", DEADLINE, serializable=True)
        asked = [rounds.add(b"%d" % number, DEADLINE + number % 2) for number in range(6)]
        rounds.begin_round(now=1.0)
        rounds.add(b"waiting", DEADLINE)
        assert len(rounds) == 12 + 1 + 6 + 1
        rounds.release(4, lambda _: [])
        assert len(rounds) == 6 + 1
        asked[0].cancel()
        rounds.expire(DEADLINE, "")
        assert len(rounds) == 3
        rounds.fail_all_pending("")
        assert len(rounds) == 0

    with_rounds(story)


def test_a_read_that_was_refused_leaves_nothing_behind(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "MAX_PENDING_READS", 0)

    def story(rounds: ReadRounds) -> None:
        with pytest.raises(Overloaded):
            rounds.add(b"a", DEADLINE)
        assert len(rounds) == 0

    with_rounds(story)


def test_reads_that_the_reader_leaves_are_released_again() -> None:
    def story(rounds: ReadRounds) -> None:
        for key in (b"a", b"b"):
            rounds.add(key, DEADLINE)
        rounds.confirm(rounds.begin_round(now=1.0), index=4)
        assert rounds.release(4, lambda reads: reads[1:])
        assert (len(rounds), answerable(rounds, 4)) == (1, [b"b"])

    with_rounds(story)


def test_long_keys_are_bounded_until_they_are_answered(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "MAX_LONG_KEYS_BYTES", 2 * 2000)

    async def story() -> None:
        rounds = ReadRounds(asyncio.get_running_loop(), node_id=1, run_id=5, running=[])
        first, _ = rounds.add(bytes(2000), DEADLINE), rounds.add(bytes(2000), DEADLINE)
        with pytest.raises(Overloaded, match="reads with 4000 bytes of long keys are pending: try again later"):
            rounds.add(bytes(2000), DEADLINE)
        assert len(rounds) == 2
        rounds.add(b"short", DEADLINE)
        first.cancel()
        await asyncio.sleep(0)
        rounds.add(bytes(2000), DEADLINE)

    asyncio.run(story())


@pytest.mark.parametrize(("limit", "most"), [("MAX_PENDING_READS", 16), ("MAX_LONG_KEYS_BYTES", 16 * 2_000)])
def test_at_a_limit_only_the_flood_is_refused(monkeypatch: pytest.MonkeyPatch, limit: str, most: int) -> None:
    monkeypatch.setattr(module, limit, most)

    def story(rounds: ReadRounds) -> None:
        for _ in range(16):
            rounds.add(bytes(2_000), DEADLINE, client="flood")
        with pytest.raises(Overloaded):
            rounds.add(bytes(2_000), DEADLINE, client="flood")
        rounds.add(bytes(2_000), DEADLINE, client="quiet")
        assert len(rounds) == 17

    with_rounds(story)


def test_confirmation_waits_for_the_next_round_and_nothing_else(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "MAX_PENDING_READS", 1)

    def story(rounds: ReadRounds) -> None:
        rounds.add(b"a", DEADLINE)
        earlier = rounds.begin_round(now=1.0)
        index = rounds.add_confirmation(DEADLINE)
        rounds.confirm(earlier, index=4)
        assert not index.done()
        rounds.confirm(rounds.begin_round(now=1.0), index=5)
        assert index.result() == 5

    with_rounds(story)


def test_confirmation_ends_at_its_deadline() -> None:
    def story(rounds: ReadRounds) -> None:
        index = rounds.add_confirmation(DEADLINE)
        rounds.expire(DEADLINE, "")
        assert isinstance(index.exception(), NotApplied)
        assert (len(rounds), rounds._confirmations) == (0, [])

    with_rounds(story)
