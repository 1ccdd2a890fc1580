"""The site of shop.py under gunicorn."""

import signal

import pytest

from tests.foreign.programs.shop_site import WORKERS

pytestmark = pytest.mark.timeout(900)


@pytest.mark.parametrize("options", [[], ["--preload"]], ids=["plain", "preload"])
def test_site_outlasts_the_leader_and_a_reload(site, cluster, options):
    command = ["gunicorn", f"--bind={site.http.address}", "--no-control-socket", f"--workers={WORKERS}", "--timeout=0"]
    with site.served_by(*command, "--graceful-timeout=600", *options, "shop"), site.trading():
        workers = site.set_colour("red")
        cluster.node(cluster.leader()).kill()
        assert site.set_colour("blue") == workers
        site.replace_workers(lambda: site.master.process.send_signal(signal.SIGHUP))
