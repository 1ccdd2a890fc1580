"""The fixtures of `make test-programs`. A failed test shows the logs of its nodes."""

from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from tests.cluster.conftest import pytest_runtest_makereport  # noqa: F401 (pytest finds a hook by its name)
from tests.cluster.processes import NodeProcess
from tests.cluster.secure import SecureCluster
from tests.foreign.programs.shop_site import Site


@pytest.fixture
def stack() -> Iterator[ExitStack]:
    with ExitStack() as running:
        yield running
    for node in NodeProcess.started:
        assert not any(sign in node.output for sign in (" ERROR ", '"level":"error"', "Traceback")), node.log


@pytest.fixture
def cluster(stack, tmp_path, free_port) -> SecureCluster:
    cluster = SecureCluster(tmp_path, [free_port() for _ in range(6)])
    stack.callback(cluster.end)
    return cluster.start()


@pytest.fixture
def site(stack, tmp_path, free_port, cluster) -> Site:
    return Site(stack, tmp_path, free_port(), cluster)
