"""The pages of shop.py as tasks in Celery's workers."""

import pytest

from tests.foreign.programs.running import wait_for
from tests.foreign.programs.shop_site import WORKERS

pytestmark = pytest.mark.timeout(900)

CELERY = ["celery", "--app=shop_tasks", "worker", f"--concurrency={WORKERS}", "--without-heartbeat"]


def test_tasks_outlast_the_leader_and_their_workers(site, cluster):
    site.start(
        "gunicorn", f"--bind={site.http.address}", "--no-control-socket", "--threads=12", "--timeout=0", "shop_tasks"
    )
    with site.served_by(*CELERY, "--max-tasks-per-child=100"), site.trading():
        site.set_colour("red")
        cluster.node(cluster.leader()).kill()
        site.set_colour("blue")
        site.replace_workers()


def test_pool_of_eventlet_fails_with_the_cure(site):
    worker = site.start(*CELERY, "--pool=eventlet")
    wait_for(lambda: not worker.is_running, "the worker has ended")
    assert "don't work under eventlet's monkey patch: use gevent or threads" in worker.output
