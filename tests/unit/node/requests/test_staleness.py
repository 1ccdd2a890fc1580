import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

from meteora.node.requests.staleness import BEHIND_SECONDS, PROBE_SECONDS, Staleness

Probe = asyncio.Future[bytes | None]


def on_a_loop(story: Callable[[Staleness, Callable[[], Probe]], Coroutine[Any, Any, None]]) -> None:
    """Run `story` with a new object, and with what makes reads."""

    async def run() -> None:
        await story(Staleness(), asyncio.get_running_loop().create_future)

    asyncio.run(run())


async def ended(probe: Probe) -> None:
    """Lets what waits for a probe take note of its end."""
    await asyncio.wait([probe])
    await asyncio.sleep(0)


def test_nothing_is_known_before_the_first_probe() -> None:
    staleness = Staleness()
    assert (staleness.current_until, staleness.is_probe_due(0.0)) == (None, True)


def test_a_probe_that_is_answered_proves_the_state_whole_until_it_was_asked_for() -> None:
    async def story(staleness: Staleness, new: Callable[[], Probe]) -> None:
        probe = new()
        staleness.begin(3.0, probe)
        probe.set_result(None)
        await ended(probe)
        assert staleness.current_until == 3.0

    on_a_loop(story)


def test_a_probe_that_failed_proves_nothing() -> None:
    async def story(staleness: Staleness, new: Callable[[], Probe]) -> None:
        probe = new()
        staleness.begin(3.0, probe)
        probe.set_exception(ValueError())
        await ended(probe)
        assert staleness.current_until is None

    on_a_loop(story)


def test_a_probe_that_was_cancelled_proves_nothing() -> None:
    async def story(staleness: Staleness, new: Callable[[], Probe]) -> None:
        probe = new()
        staleness.begin(3.0, probe)
        probe.cancel()
        await ended(probe)
        assert staleness.current_until is None

    on_a_loop(story)


def test_one_probe_is_under_way_at_a_time() -> None:
    async def story(staleness: Staleness, new: Callable[[], Probe]) -> None:
        staleness.begin(3.0, new())
        assert (staleness.is_probing, staleness.is_probe_due(3.0 + PROBE_SECONDS)) == (True, False)

    on_a_loop(story)


def test_the_next_probe_is_due_after_a_while() -> None:
    async def story(staleness: Staleness, new: Callable[[], Probe]) -> None:
        probe = new()
        staleness.begin(3.0, probe)
        probe.set_result(None)
        assert [staleness.is_probe_due(now) for now in (3.0, 3.0 + PROBE_SECONDS)] == [False, True]

    on_a_loop(story)


def test_a_state_is_old_until_a_probe_is_answered_and_when_none_was_for_long() -> None:
    async def story(staleness: Staleness, new: Callable[[], Probe]) -> None:
        staleness.note_time(3.0)
        assert staleness.is_behind
        probe = new()
        staleness.begin(3.0, probe)
        probe.set_result(None)
        await ended(probe)
        for now, is_behind in ((3.0 + BEHIND_SECONDS, False), (3.1 + BEHIND_SECONDS, True)):
            staleness.note_time(now)
            assert staleness.is_behind is is_behind

    on_a_loop(story)
