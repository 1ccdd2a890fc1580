"""The site of shop_api.py under uvicorn."""

import signal

import pytest

from tests.foreign.programs.running import wait_for
from tests.foreign.programs.shop_site import WORKERS, Site

pytestmark = pytest.mark.timeout(900)


class UvicornSite(Site):
    def get(self, path: str) -> list:
        """Connect again if a stopping worker closes a connection unread. A request that ran twice skips a number."""
        status, content = wait_for(lambda: (answer := self.http.attempt("GET", path))[0] and answer, f"{path} answers")
        assert status == 200, content
        return content


@pytest.mark.parametrize("payment", ["/pay/cash", "/pay/card"], ids=["asyncio-semaphore", "blocking-semaphore"])
def test_site_outlasts_the_leader_and_a_reload(stack, tmp_path, free_port, cluster, payment):
    site = UvicornSite(stack, tmp_path, free_port(), cluster)
    options = [
        f"--port={site.http.port}",
        f"--workers={WORKERS}",
        "--timeout-worker-healthcheck=600",
        "--no-access-log",
    ]
    with site.served_by("uvicorn", *options, "shop_api:app"), site.trading(), site.counting(payment):
        workers = site.set_colour("red")
        cluster.node(cluster.leader()).kill()
        assert site.set_colour("blue") == workers
        site.replace_workers(lambda: site.master.process.send_signal(signal.SIGHUP))
