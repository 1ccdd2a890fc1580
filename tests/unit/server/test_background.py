"""No failure of a background task goes unseen."""

import asyncio
from contextlib import AsyncExitStack

import pytest

from meteora.errors import DiskFailure, InternalError
from meteora.server.background import BackgroundTasks
from meteora.testing.loop import SimulatedLoop


def run(scenario):
    async def with_tasks():
        async with AsyncExitStack() as parts:
            return await scenario(BackgroundTasks(parts))

    return SimulatedLoop().run_until_complete(with_tasks())


def test_failed_task_is_logged_and_starts_again(caplog):
    async def scenario(tasks):
        starts, done = [], asyncio.Event()

        async def work():
            starts.append(asyncio.get_running_loop().time())
            if len(starts) < 4:
                raise ValueError("bent")
            done.set()

        tasks.run("work", work)
        await done.wait()
        return starts

    assert run(scenario) == [0, 1, 3, 7]
    assert caplog.text.count('task failed, restarting it task=work cause="ValueError: bent"') == 3


@pytest.mark.parametrize(("error", "reported"), [(DiskFailure("bent"), DiskFailure), (KeyError("bent"), InternalError)])
def test_failed_vital_task_is_reported(error, reported):
    async def scenario(tasks):
        async def work():
            raise error

        tasks.run_vital("work", work)
        return await tasks.failure

    failure = run(scenario)
    assert type(failure) is reported
    assert "bent" in str(failure)


def test_tasks_end_with_the_parts():
    ended = []

    async def scenario(tasks):
        async def work():
            try:
                await asyncio.Event().wait()
            finally:
                ended.append(True)

        tasks.run("work", work)
        tasks.run_vital("work", work)
        await asyncio.sleep(1)

    run(scenario)
    assert ended == [True, True]
