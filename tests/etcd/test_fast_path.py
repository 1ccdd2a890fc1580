"""Requests on the fast path, against the same ones to the handlers, on another node."""

import pytest

from tests.etcd.test_same_as_etcd import REQUESTS, Requests, Subject
from tests.server.served import served_cluster


@pytest.fixture
def nodes(tmp_path, free_port):
    with (
        served_cluster(tmp_path / "fast", free_port, 1, "http2") as fast,
        served_cluster(tmp_path / "handled", free_port, 1, "grpcio") as handled,
    ):
        yield Subject(fast.nodes[0].channel), Subject(handled.nodes[0].channel)


@pytest.mark.parametrize("seed", range(2))
def test_fast_path_answers_as_the_handlers(nodes, seed):
    fast, handled = nodes
    requests = Requests(seed)
    for number in range(REQUESTS):
        method, request = requests.next()
        expected, answer = handled.answer(method, request), fast.answer(method, request)
        assert answer == expected, f"request {number}, {method}: {request}"
        if not isinstance(expected, tuple):
            requests.revision = max(requests.revision, expected.header.revision)
