"""The etcd API workload of a run: watchers, and clients that write, read and undo."""

import asyncio

from meteora.pb.etcd import rpc_pb2
from meteora.testing.answers import Answers
from meteora.testing.api import Apis
from meteora.testing.etcd_clients import EtcdClient
from meteora.testing.requests import ALL
from meteora.testing.undoing import UndoClient, Undos
from meteora.testing.watchers import Watcher


class EtcdUsers:
    """A random number of etcd API clients and watchers."""

    def __init__(self, apis: Apis) -> None:
        """Create and start the clients and watchers."""
        self._cluster = cluster = apis.cluster
        choose = cluster.random.choice
        self._answers = Answers(cluster.keyspace, cluster.keyspace.revision)
        self._clients = [EtcdClient(apis, number, self._answers) for number in range(choose((2, 3, 5)))]
        self._undos = Undos(cluster.keyspace)
        numbers = range(len(self._clients), len(self._clients) + choose((0, 2, 3)))
        self._clients += [UndoClient(apis, number, self._answers, self._undos) for number in numbers]
        self._watchers = [Watcher(apis, number) for number in range(choose((1, 2, 4)))]
        for client in self._clients:
            client.start()
        for watcher in self._watchers:
            watcher.start()

    @property
    def requests(self) -> int:
        """The sum of `EtcdClient.requests` over all clients."""
        return sum(client.requests for client in self._clients)

    async def stop(self) -> None:
        """Stop the clients. The watchers keep running, and read their remaining events without pauses."""
        await asyncio.gather(*(client.stop() for client in self._clients))
        for watcher in self._watchers:
            watcher.hurry()

    def watchers_are_caught_up(self) -> bool:
        """Return whether all watchers have received their events up to the latest revision."""
        return all(watcher.is_complete() for watcher in self._watchers)

    async def read_everywhere(self) -> None:
        """Read all keys at each running node, at the compacted revision (if any) and at the latest."""
        keyspace = self._cluster.keyspace
        assert keyspace.model is not None
        for machine in self._cluster.running():
            for revision in (keyspace.model.compacted, keyspace.revision):
                request = rpc_pb2.RangeRequest(key=ALL, range_end=ALL, revision=revision)
                if not await self._clients[0].ask(request, machine) and not 0 < revision < keyspace.model.compacted:
                    keyspace.fail("progress", f"a read from {machine.name} failed")

    async def finish(self) -> None:
        """Stop the watchers, and run the final checks of all writes and undos."""
        await asyncio.gather(*(watcher.stop() for watcher in self._watchers))
        self._answers.check_values()
        self._undos.check_revisions()
