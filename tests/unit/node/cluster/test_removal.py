"""When a node knows that it was removed, and when it may stop."""

import asyncio
from collections.abc import Callable

import pytest

from meteora.node.cluster.removal import CHECK_SECONDS, FIRST_CHECK_SECONDS, OwnRemoval, Removal
from meteora.raft import Configuration
from meteora.transport.interface import REMOVALS, Refusal

THREE = Configuration.of({2, 3, 4})


def with_removal(story: Callable[[OwnRemoval], None], *, has_known_leader: bool = True) -> None:
    async def run() -> None:
        story(OwnRemoval(lambda: has_known_leader))

    asyncio.run(run())


def over_after(remaining: Configuration, *refusals: int) -> list[bool]:
    """Whether the removal, which is applied, is over after each of these members has refused the node."""
    results: list[bool] = []

    def story(removal: OwnRemoval) -> None:
        removal.apply()
        for peer in refusals:
            removal.refused_by(peer, Refusal.REMOVED_SENDER, "", remaining)
            results.append(removal.over.done())

    with_removal(story)
    return results


@pytest.mark.parametrize(("has_known_leader", "how"), [(True, Removal.WHILE_RUNNING), (False, Removal.WHILE_DOWN)])
def test_a_refusal_tells_a_node_of_its_removal(has_known_leader: bool, how: Removal) -> None:
    def story(removal: OwnRemoval) -> None:
        removal.refused_by(2, Refusal.REMOVED_SENDER, "", THREE)
        assert removal.over.result() is how

    with_removal(story, has_known_leader=has_known_leader)


@pytest.mark.parametrize("refusal", sorted(set(Refusal) - REMOVALS))
def test_another_refusal_means_nothing(refusal: Refusal) -> None:
    def story(removal: OwnRemoval) -> None:
        removal.refused_by(2, refusal, "", THREE)
        assert not removal.over.done()

    with_removal(story)


def test_a_removed_node_stays_until_a_majority_refuses_it() -> None:
    assert over_after(THREE, 2, 2, 4) == [False, False, True]


def test_refusals_of_learners_and_strangers_do_not_count() -> None:
    assert over_after(Configuration.of({2}, learners={5}), 5, 9) == [False, False]


def test_both_halves_of_a_joint_configuration_must_refuse() -> None:
    assert over_after(Configuration(frozenset({2}), outgoing=frozenset({3})), 2, 3) == [False, True]


def test_one_refusal_for_a_removal_long_ago_is_enough() -> None:
    def story(removal: OwnRemoval) -> None:
        removal.apply()
        removal.refused_by(2, Refusal.REMOVED_LONG_AGO, "", THREE)
        assert removal.over.done()

    with_removal(story)


def test_checks_begin_once_the_removal_is_applied() -> None:
    def story(removal: OwnRemoval) -> None:
        now = asyncio.get_running_loop().time()
        assert not removal.is_check_due(now + 10)
        removal.apply()
        assert not removal.is_check_due(now + FIRST_CHECK_SECONDS / 2)
        due = [removal.is_check_due(now + FIRST_CHECK_SECONDS + CHECK_SECONDS * each) for each in (1, 1, 3)]
        assert due == [True, False, True]

    with_removal(story)


def test_the_first_note_of_a_removal_stands() -> None:
    def story(removal: OwnRemoval) -> None:
        removal.note(Removal.WHILE_DOWN)
        removal.note(Removal.WHILE_RUNNING)
        assert removal.over.result() is Removal.WHILE_DOWN

    with_removal(story)
