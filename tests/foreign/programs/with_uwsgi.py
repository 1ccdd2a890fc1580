"""The site of shop.py under uWSGI, which forks without telling Python."""

import pytest

from tests.foreign.programs.running import wait_for
from tests.foreign.programs.shop_site import WORKERS

pytestmark = pytest.mark.timeout(900)

CURES = ["--lazy-apps", "--py-call-uwsgi-fork-hooks"]


def uwsgi(site) -> list[str]:
    options = ["--master", f"--workers={WORKERS}", "--die-on-term", "--need-app", "--disable-logging"]
    return ["uwsgi", f"--http-socket={site.http.address}", "--module=shop", *options]


@pytest.mark.parametrize("cure", CURES)
def test_site_outlasts_the_leader_and_its_workers(site, cluster, cure):
    with site.served_by(*uwsgi(site), cure, "--max-requests=100", "--min-worker-lifetime=0"), site.trading():
        site.set_colour("red")
        cluster.node(cluster.leader()).kill()
        site.set_colour("blue")
        site.replace_workers()
    assert "RuntimeWarning" not in site.master.output


def test_thread_in_the_master_warns_with_the_cures(site):
    master = site.start(*uwsgi(site))
    wait_for(lambda: "starting in" in master.output, "the master has read the settings")
    assert all(cure in master.output for cure in CURES)
