"""Work in slices, that can be called off."""

import sys
import threading
from contextlib import ExitStack

import pytest

from meteora.storage.throttle import URGENT_SWITCH_SECONDS, Abandoned, Throttle, Unthrottled

pytestmark = pytest.mark.usefixtures("no_leaks")


def step_for_ever(throttle: Throttle) -> None:
    while True:
        throttle.step()


def test_work_goes_on_until_it_is_abandoned() -> None:
    throttle = Throttle()
    for _ in range(100):
        throttle.step()
    throttle.abandon()
    with pytest.raises(Abandoned):
        step_for_ever(throttle)


def test_a_pause_ends_what_is_abandoned_at_once() -> None:
    throttle = Throttle()
    throttle.abandon()
    with pytest.raises(Abandoned):
        throttle.pause()


def test_another_thread_abandons_the_work() -> None:
    throttle = Throttle()
    ends: list[bool] = []

    def work() -> None:
        try:
            step_for_ever(throttle)
        except Abandoned:
            ends.append(True)

    thread = threading.Thread(target=work)
    thread.start()
    throttle.abandon()
    thread.join(10.0)
    assert ends == [True]


def test_who_need_not_pause_does_not_even_if_it_was_called_off() -> None:
    throttle = Unthrottled()
    throttle.abandon()
    throttle.step()
    throttle.pause()


def test_the_switch_interval_is_longer_until_the_last_urgent_work_ends() -> None:
    with ExitStack() as test:
        test.callback(sys.setswitchinterval, sys.getswitchinterval())
        sys.setswitchinterval(0.0001)
        usual = sys.getswitchinterval()
        for _ in range(100):
            with ExitStack() as first:
                first.enter_context(Throttle().hurried())
                with Throttle().hurried():
                    first.close()
                    assert sys.getswitchinterval() == pytest.approx(URGENT_SWITCH_SECONDS, rel=0.01)
        assert sys.getswitchinterval() == usual
