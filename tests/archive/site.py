"""A node with its archive."""

import asyncio
import random
import shutil
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple, Self

import pytest

from meteora.archive.archiver import Archiver
from meteora.archive.bases import BackupValidator, take
from meteora.archive.choice import Place, Target, place_of
from meteora.archive.layout import ArchiveTimeline, Backup, Base, timelines_of
from meteora.archive.location import Location, location_of
from meteora.archive.moment import moment_of
from meteora.cli import run
from meteora.client import Client
from meteora.client.core.etcd_methods import ETCD_PUT, LEASE_GRANT, RANGE, TRANSACTION
from meteora.migrate.long_revisions import delete_of, put_of
from meteora.pb.etcd import kv_pb2, rpc_pb2
from tests.polling import wait_until
from tests.server.served import LoopThread, ServedNode, config_of, served_node

WEEK_SECONDS = 7 * 86_400

Keys = list[tuple[bytes, bytes, int, int, int, int]]
"""Keys with all their fields."""


class Result(NamedTuple):
    status: int
    output: str
    errors: str


def keys_of(client: Client, revision: int = 0) -> Keys:
    found = client._calls.ask(RANGE, rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0", revision=revision)).kvs
    return [(each.key, each.value, each.mod_revision, each.create_revision, each.version, each.lease) for each in found]


def archived_keys(location: Location, revision: float, warn: Callable[[str], object] = pytest.fail) -> Keys:
    target = Target(revision)
    with moment_of(place_of(location, target, warn), lambda _: True, warn) as moment:
        return [(key, value, *version[:3], version.lease) for key, version, value in moment.pairs()]


class Lenient(BackupValidator):
    """Admits any backup."""


class Site:
    def __init__(
        self, node: ServedNode, folder: Path, free_port: Callable[[], int], capture: pytest.CaptureFixture[str]
    ) -> None:
        self.node = node
        self.client = Client(node.config.kv_address, timeout_seconds=30)
        self.folder = folder
        self.root = folder / "archive"
        self.url = str(self.root)
        self._free_port = free_port
        self._capture = capture
        self._parts = ExitStack()
        self._random = random.Random(1)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.client.close()
        self._parts.close()

    @property
    def location(self) -> Location:
        return location_of(self.url)

    @property
    def timeline(self) -> ArchiveTimeline:
        return timelines_of(self.location)[-1]

    @property
    def revision(self) -> int:
        return self.client._calls.ask(RANGE, rpc_pb2.RangeRequest(key=b"\0")).header.revision

    @contextmanager
    def archiving(
        self, keep_seconds: float = WEEK_SECONDS, location: Location | None = None, client: Client | None = None
    ) -> Iterator[Archiver]:
        """Run an archiver from the moment at which its line has a base."""
        archiver = Archiver(client or self.client, location or self.location, keep_seconds)

        async def start() -> asyncio.Task[None]:
            return asyncio.create_task(archiver.run())

        async def stop() -> None:
            task.cancel()
            with suppress(asyncio.CancelledError):
                await task
            await asyncio.get_running_loop().shutdown_default_executor()

        def has_base() -> bool:
            term = archiver._recording
            return task.done() or bool(term and term.is_connected and term.timeline.listed_again().bases)

        with LoopThread() as thread:
            task = thread.run(start())
            try:
                wait_until(has_base, "the archive has a base")
                yield archiver
            finally:
                thread.run(stop())

    def archived(self, revision: int) -> int:
        """Wait until a revision is in a file of changes, and return it."""
        wait_until(lambda: self.timeline.recorded_revision >= revision, f"revision {revision} is archived")
        return revision

    def wait_for_leases(self, leases: set[int]) -> None:
        def are_listed() -> bool:
            with moment_of(Place(self.timeline), lambda _: False, pytest.fail) as moment:
                return bool(moment.timeline.changes) and moment._leases == leases

        wait_until(are_listed, "the leases are archived")

    def name_with(self, revision: int) -> str:
        """Return the name of the file that has a revision."""
        line = self.timeline
        return next(line.name(each) for each in line.changes if each.after < revision <= each.revision)

    def take_base(self) -> Base:
        return take(self.client, self.timeline, Backup(time.time_ns()), Lenient(), with_keys=True)

    @contextmanager
    def put_back_later(self) -> Iterator[None]:
        """Copy the node's disk, and start the node on that copy after the block."""
        config, copy = self.node.config, self.folder / "copy"
        self.node.end()
        shutil.copytree(config.data_directory, copy)
        with served_node(self.node.thread, config):
            yield
        shutil.rmtree(config.data_directory)
        copy.rename(config.data_directory)
        self._parts.enter_context(served_node(self.node.thread, config))

    def put(self, key: str, value: str = "") -> int:
        """Put a key, and wait until it is archived."""
        return self.archived(self.client.put(key, value))

    def grant(self, ttl_seconds: int) -> int:
        return self.client._calls.ask(LEASE_GRANT, rpc_pb2.LeaseGrantRequest(TTL=ttl_seconds)).ID

    def put_leased(self, key: bytes, lease: int) -> int:
        return self.client._calls.write(ETCD_PUT, rpc_pb2.PutRequest(key=key, value=b"x", lease=lease)).header.revision

    def write_files(self, count: int) -> list[int]:
        """Make revisions of all kinds, each in a file of its own."""
        chance, lease, revisions = self._random, self.grant(600), []
        for _ in range(count):
            first, second, third = (b"k/%d\xff" % each for each in chance.sample(range(8), 3))
            value = chance.randbytes(chance.choice((0, 10, 3_000)))
            pairs = kv_pb2.KeyValue(key=first, value=value), kv_pb2.KeyValue(key=second, lease=lease)
            operations = [put_of(pairs[0]), *chance.sample([put_of(pairs[1]), delete_of(third)], chance.randrange(3))]
            response = self.client._calls.write(TRANSACTION, rpc_pb2.TxnRequest(success=operations))
            revisions.append(self.archived(response.header.revision))
        return revisions

    def command(self, *arguments: object) -> Result:
        """Run a command in this process. Not for the archiver, which takes over the log of its process."""
        self._capture.readouterr()
        status = run(list(map(str, arguments)))
        return Result(status, *self._capture.readouterr())

    def read(self, *arguments: object) -> Result:
        """Run a command with --from-archive."""
        cluster = () if arguments[0] == "restore" else ("-a", self.node.config.kv_address)
        return self.command(*arguments, "--from-archive", self.url, *cluster)

    @contextmanager
    def restored(self, *arguments: object, **login: str) -> Iterator[Client]:
        """Serve a node that `meteora restore` has made with these arguments."""
        config = config_of(self.folder / f"restored-{self._free_port()}", self._free_port, 1)
        place = ("-d", config.data_directory, "-a", config.address, "-k", config.kv_port, "-r", config.raft_port)
        result = self.command("restore", *(arguments or ("--from-archive", self.url)), *place)
        assert result.status == 0, result.errors
        assert self.command("verify", "-d", config.data_directory).status == 0
        with (
            LoopThread() as thread,
            served_node(thread, config),
            Client(config.kv_address, timeout_seconds=30, **login) as client,
        ):
            yield client
