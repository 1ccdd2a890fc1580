"""Watchers of real nodes under load and kills: every event once, in order, on whichever node they go on."""

import threading
from itertools import cycle

import grpc
import pytest

from meteora.pb.etcd import rpc_pb2 as pb
from meteora.pb.etcd.rpc_pb2_grpc import WatchStub
from tests.cluster.load import Load
from tests.cluster.processes import CHANNEL_OPTIONS, START_SECONDS, ClusterProcesses
from tests.polling import wait_until

SOME_WRITES = 300
WATCHERS = 6


@pytest.fixture
def cluster(tmp_path, free_port):
    """Three nodes that know revisions."""
    cluster = ClusterProcesses(tmp_path, [free_port() for _ in range(6)])
    try:
        yield cluster.start()
        for node in cluster.nodes:
            assert "Traceback" not in node.output
    finally:
        cluster.end()


class Watcher:
    """Watches everything. If its stream ends, it goes on at the next node, behind the last event that it has."""

    def __init__(self, endpoints, first):
        self._endpoints = endpoints[first:] + endpoints[:first]
        self._is_over = False
        self._call = None
        self.streams = 0
        self.seen = []
        """Revision and key of each event."""
        self._thread = threading.Thread(target=self._watch)
        self._thread.start()

    @property
    def last_revision(self):
        return self.seen[-1][0] if self.seen else 0

    def _watch(self):
        for endpoint in cycle(self._endpoints):
            if self._is_over:
                return
            with grpc.insecure_channel(endpoint, CHANNEL_OPTIONS) as channel:
                create = pb.WatchCreateRequest(key=b"\x00", range_end=b"\x00", start_revision=self.last_revision + 1)
                self._call = WatchStub(channel).Watch(
                    iter([pb.WatchRequest(create_request=create)]), metadata=(("hasleader", "true"),)
                )
                self.streams += 1
                self._read()

    def _read(self):
        try:
            for response in self._call:
                assert not response.canceled, response
                self.seen += [(event.kv.mod_revision, event.kv.key) for event in response.events]
        except grpc.RpcError:
            """Another node may do."""

    def end(self):
        self._is_over = True
        self._call.cancel()
        self._thread.join()


def test_watchers_miss_nothing_and_see_nothing_twice_while_nodes_are_killed(cluster):
    watchers = [Watcher(cluster.endpoints, number % 3) for number in range(WATCHERS)]
    try:
        with Load(cluster) as load:
            load.wait_for_writes(SOME_WRITES)
            for _ in range(2):
                cluster.node(cluster.leader()).kill()
                load.wait_for_writes(SOME_WRITES)
                cluster.start_again()
                load.wait_for_writes(SOME_WRITES)
        last = Watcher(cluster.endpoints, 0)
        watchers.append(last)
        wait_until(cluster.have_converged, "all nodes have applied the same", START_SECONDS)
        wait_until(
            lambda: len({each.last_revision for each in watchers}) == 1 and last.last_revision > 5 * SOME_WRITES,
            "all watchers are at the same revision",
            START_SECONDS,
        )
    finally:
        for each in watchers:
            each.end()
    assert max(each.streams for each in watchers) > 1
    assert [revision for revision, _ in last.seen] == list(range(2, last.last_revision + 1))
    assert all(each.seen == last.seen for each in watchers)
