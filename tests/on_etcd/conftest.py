"""Real etcds for the tests that only `make test-etcd` runs."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from itertools import count

import pytest

from tests.etcd.real_etcd import Etcds


@pytest.fixture
def new_etcd(request, tmp_path, free_port) -> Iterator[Callable[..., Etcds]]:
    """A function that starts an etcd with these options."""
    if not request.config.pluginmanager.has_plugin("tests.on_etcd.plugin"):
        pytest.skip("`make test-etcd` runs it")
    folders = (tmp_path / str(number) for number in count())
    with ExitStack() as running:

        def start(*options: str, members: int = 1, ports: Callable[[], int] = free_port) -> Etcds:
            return running.enter_context(Etcds(next(folders), ports, members, options))

        yield start


@pytest.fixture
def etcd(new_etcd) -> str:
    """The address of a single member."""
    return new_etcd().endpoints
