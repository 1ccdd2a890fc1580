"""One simulated run: a cluster, its clients and its faults, all derived from one seed.

1. The machines start. The first bootstraps a cluster and the others join, or all use `--initial-cluster`.
2. Clients run under faults for the requested duration. A disaster may replace the cluster.
3. The faults are healed. A minority of the voters may then be lost permanently and removed. Within a bounded time, a
   write must succeed and all members must reach a byte-identical state.
4. The clients' history is checked for linearizability.
5. The cluster must go idle (`meteora.testing.progress`).

A `Story` is a directed scenario, which replaces the random cluster size and faults with its own.
"""

import asyncio
import gc
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from random import Random

from meteora.errors import RequestError
from meteora.features import FIRST_RELEASE, LEVEL_OF_REVISIONS, LEVEL_OF_USERS, OWN_RELEASE, Release
from meteora.state.sessions import MAX_SESSIONS
from meteora.testing.api import Apis
from meteora.testing.api_clients import run_client
from meteora.testing.application import Application
from meteora.testing.batching_client import BatchingClient
from meteora.testing.bounds import low_bounds
from meteora.testing.clients import CROWD_USERS, Client, Outcome
from meteora.testing.cluster import Cluster, Machine
from meteora.testing.conditions import Conditions, Disaster
from meteora.testing.disasters import Disasters
from meteora.testing.etcd_users import EtcdUsers
from meteora.testing.faults import Nemesis
from meteora.testing.founding import bootstrap_together
from meteora.testing.history import History, OperationKind
from meteora.testing.invariants import Violation
from meteora.testing.linearizability import check_history
from meteora.testing.logins import check_stale_password, check_tokens, enable_auth, read_at_new_members
from meteora.testing.loop import SimulatedLoop
from meteora.testing.network import ConnectionRefused
from meteora.testing.outages import Outages
from meteora.testing.progress import RECOVERY_SECONDS, check_idle, check_puts, finish, until
from meteora.testing.system import simulated_system

CROWDED_SESSIONS = 50
"""The session limit of the state machines in runs with many short-lived clients."""

USES = (
    *((release, False) for release in (FIRST_RELEASE, Release(LEVEL_OF_REVISIONS), OWN_RELEASE)),
    *((release, True) for release in (Release(LEVEL_OF_USERS), Release(LEVEL_OF_REVISIONS), OWN_RELEASE)),
)
"""Choices for the initial release and for whether the run has etcd API clients and watchers."""

UPGRADE_SECONDS = 2.0
"""Maximum pause after each machine in the rolling upgrade, in seconds."""

DISASTER_SECONDS = (3.0, 15.0)
"""Minimum and maximum seconds of fault injection before a disaster, capped by the run's remaining time."""

ASK_SECONDS = 0.2
"""Seconds between checks for stale leaders, and the timeout of a read from one."""


@dataclass(slots=True)
class Report:
    """The result of a run."""

    seed: int
    virtual_seconds: float = 0.0
    steps: int = 0
    operations: int = 0
    snapshots: int = 0
    """Number of installed snapshots."""
    entries: int = 0
    """The commit index of the run's last cluster."""
    leaders: int = 0
    """Number of terms that had a leader."""
    faults: Counter[str] = field(default_factory=Counter)
    failure: BaseException | None = None

    @property
    def invariant(self) -> str:
        """The violated invariant's name, or "no <exception type>" for other failures; empty if the run passed."""
        if isinstance(self.failure, Violation):
            return str(self.failure).partition(":")[0]
        return "" if self.failure is None else f"no {type(self.failure).__name__}"

    @property
    def summary(self) -> str:
        """The failure's type and message; empty if the run passed."""
        return "" if self.failure is None else f"{type(self.failure).__name__}: {self.failure}"


@dataclass(frozen=True, slots=True)
class Story:
    """A directed scenario: the cluster settings and faults of a run."""

    break_things: Callable[[Cluster], Awaitable[None]]
    """The function that injects the faults. Afterwards the simulation heals them and restarts stopped members."""
    machines: int = 5
    snapshot_catchup_entries: int = 5_000
    """The value of `NodeSettings.snapshot_catchup_entries` for all nodes."""
    first_release: Release = OWN_RELEASE
    """The release that machines run at first."""
    has_etcd_users: bool = False
    """Whether clients and watchers use etcd's API."""
    conditions: Conditions = field(default_factory=Conditions)
    """The run's conditions. After each of their disasters, `break_things` runs again."""


class Simulation:
    """A deterministic run: the same seed, duration and story produce the same steps."""

    def __init__(
        self,
        seed: int,
        seconds: float = 0.0,
        write_trace: Callable[[str], None] | None = None,
        story: Story | None = None,
    ) -> None:
        """Prepare a run with `seconds` of random faults, or with a `story` that runs to completion."""
        self.seed = seed
        self._story = story
        self._seconds = seconds
        self._random = Random(seed)
        self._loop = SimulatedLoop()  # type: ignore[abstract]  # the omitted methods need an operating system
        self.cluster = Cluster(self._loop, self._random, write_trace)
        # Derived without the random generator, so that the seed's other choices are unaffected.
        self.cluster.lease_reads = seed % 4 == 0
        if story is None:
            self.cluster.first_release, self._has_etcd_users = self.cluster.upgrades.choice(USES)
            if self._has_etcd_users:
                self.cluster.conditions = Conditions.draw(Random(f"conditions {seed}"))
        else:
            self.cluster.first_release, self._has_etcd_users = story.first_release, story.has_etcd_users
            self.cluster.conditions = story.conditions
        self._operations = 0
        self._history = History()
        self._clients: list[Client] = []
        self._etcd_users: EtcdUsers | None = None
        self._batching: BatchingClient | None = None
        self._anonymous_reader: asyncio.Task[None] | None = None
        """The task that sends unauthenticated reads, in a run with auth enabled."""

    def run(self) -> Report:
        """Run to completion or to the first failure, and return the report."""
        report = Report(self.seed, faults=self.cluster.faults)
        # Collect the previous run's objects and files, then disable the garbage collector, which would run destructors
        # at nondeterministic times.
        gc.collect()
        gc.disable()
        gc.freeze()
        try:
            with (
                low_bounds(Random(f"bounds {self.seed}")),
                simulated_system(self.cluster),
            ):
                self._loop.run_until_complete(self._main())
        except Exception as failure:  # noqa: BLE001  any exception is a finding
            report.failure = failure
        finally:
            self._forget_clients()
            self._anonymous_reader = None
            self.cluster.forget()
            self._loop.forget(report.failure)
            gc.unfreeze()
            gc.enable()
        report.virtual_seconds, report.steps = self._loop.now, self._loop.steps
        report.operations = self._operations
        report.snapshots = sum(each.installed_snapshots for each in self.cluster.histories)
        report.entries = self.cluster.invariants.committed_index
        report.leaders = sum(each.invariants.leaders for each in self.cluster.histories)
        return report

    async def _main(self) -> None:
        await self._begin()
        apis, disasters, left_seconds = Apis(self.cluster), Disasters(), self._seconds
        if self.cluster.conditions.token_seconds:
            await run_client(apis, self._loop.outside, enable_auth)
            self._anonymous_reader = asyncio.ensure_future(read_at_new_members(apis))
        application = Application(apis) if self._has_etcd_users else None
        for disaster in self.cluster.conditions.disasters:
            seconds = min(left_seconds, self._random.uniform(*DISASTER_SECONDS))
            await self._live_until(disaster, seconds, disasters, apis)
            left_seconds = max(self._seconds - self._loop.now, 0.0)
        self._start_clients(apis)
        upgrading = asyncio.ensure_future(self._upgrade())
        nemesis = await self._break_things(left_seconds)
        await upgrading
        nemesis.heal()
        await self._stop_clients()
        await self._settle(nemesis)
        if application is not None:
            await self._check_application(application, apis)
        if self._anonymous_reader is not None:
            await _cancel(self._anonymous_reader)
        await self._write_and_read()
        await self._check_clients()
        await check_idle(apis)
        await until(self.cluster, self._agrees, "agreement")

    async def _begin(self) -> None:
        random, cluster = self._random, self.cluster
        cluster.clock_skew = random.choice([0.0, 0.01, 0.1])
        cluster.jitter_divisor = random.choice([1, 1, 5])
        cluster.snapshot_catchup_entries = random.choice([1, 10, 100, 5_000])
        cluster.max_sessions = random.choice([MAX_SESSIONS, MAX_SESSIONS, CROWDED_SESSIONS])
        machines = random.choice([1, 3, 3, 3, 5])
        if self._story is not None:
            machines, cluster.snapshot_catchup_entries = self._story.machines, self._story.snapshot_catchup_entries
        for _ in range(machines):
            cluster.add_machine()
        if self._story is None and random.random() < 0.5:
            await finish(cluster, bootstrap_together(cluster), "bootstrap")
        else:
            for machine in cluster.machines.values():
                machine.start(joins=machine.node_id > 1)
        await until(cluster, lambda: cluster.leader() is not None, "first leader")
        cluster.trace(str(cluster.conditions))

    async def _break_things(self, seconds: float) -> Nemesis:
        nemesis = Nemesis(self.cluster)
        asking = asyncio.ensure_future(self._probe_stale_leaders())
        await (nemesis.run_for(seconds) if self._story is None else self._story.break_things(self.cluster))
        await _cancel(asking)
        return nemesis

    async def _live_until(self, disaster: Disaster, seconds: float, disasters: Disasters, apis: Apis) -> None:
        """Run clients and faults for `seconds`, then replace the cluster. These clients stop with the old one."""
        old = self.cluster
        await disasters.back_up(old, old.leader() or old.running()[0])
        self._start_clients(apis)
        await self._break_things(seconds)
        await disasters.back_up(old, Outages(old).any_machine())
        new = await disasters.replace(old, disaster)
        old.network.heal()
        await self._stop_clients()
        await self._check_clients()
        self.cluster = apis.cluster = new
        for machine in list(new.machines.values())[:3]:
            if not machine.is_up:
                machine.start()

    # Clients

    def _start_clients(self, apis: Apis) -> None:
        random, cluster, has_etcd_users = self._random, self.cluster, self._has_etcd_users
        self._history = History()
        if cluster.keyspace.model is not None:
            for key, pair in cluster.keyspace.model.keys(b"key", b"kez").items():
                self._history.returned(self._history.call(0, OperationKind.PUT, key, pair.value, 0.0), 0.0)
        keys = random.choice([1, 3, 10])
        for number in range(1, 2 if has_etcd_users else random.randint(2, 4)):
            self._clients.append(Client(cluster, number, self._history, keys))
        for client in self._clients:
            client.start(1 if has_etcd_users else random.randint(1, 3))
        if cluster.max_sessions == CROWDED_SESSIONS:
            crowd = Client(cluster, len(self._clients) + 1, self._history, keys, is_crowd=True)
            crowd.start(CROWD_USERS)
            self._clients.append(crowd)
        if has_etcd_users:
            self._etcd_users = EtcdUsers(apis)
        else:
            self._batching = BatchingClient(apis, len(self._clients) + 1, self._history, keys)

    async def _stop_clients(self) -> None:
        stopping = [each.stop() for each in (*self._clients, self._etcd_users, self._batching) if each is not None]
        await asyncio.gather(*stopping)

    async def _check_clients(self) -> None:
        if self._etcd_users is not None:
            await self._etcd_users.finish()
        verdict = check_history(self._history)
        if not verdict.is_linearizable:
            raise Violation(f"linearizability: {verdict}")
        self._forget_clients()

    def _forget_clients(self) -> None:
        self._operations += sum(client.operations for client in (*self._clients, self._batching) if client)
        self._operations += 0 if self._etcd_users is None else self._etcd_users.requests
        self._clients, self._etcd_users, self._batching = [], None, None

    # Tasks that run alongside the faults

    async def _upgrade(self) -> None:
        """Upgrade the machines to the current release one by one, in runs with etcd API clients."""
        if self._etcd_users is None:
            return
        await asyncio.sleep(self._random.uniform(0, self._seconds / 3))
        for machine in list(self.cluster.machines.values()):
            if machine.release != OWN_RELEASE:
                machine.upgrade()
                await asyncio.sleep(self._random.uniform(0, UPGRADE_SECONDS))

    async def _probe_stale_leaders(self) -> None:
        """Read from stale leaders while a newer leader exists. Regular clients rarely hit that short window."""
        while True:
            await asyncio.sleep(ASK_SECONDS)
            leaders = [machine for machine in self.cluster.machines.values() if machine.is_up and machine.is_leader]
            newest = max((machine.term for machine in leaders), default=0)
            for machine in leaders:
                if machine.term < newest:
                    await self._ask(machine)

    async def _ask(self, machine: Machine) -> None:
        async def read(machine: Machine) -> None:
            await machine.get(b"key0", ASK_SECONDS)

        with suppress(RequestError, ConnectionRefused, TimeoutError):
            await self.cluster.call(self._loop.outside, "observer", machine.raft_address, read, ASK_SECONDS)

    # After the faults

    def _stranded(self) -> list[Machine]:
        """Return the removed nodes that still run, and know no member's current address."""
        leader = self.cluster.leader()
        if leader is None or leader.node is None:
            return []
        members = leader.node.members.by_id
        addresses = set(map(self._address_of, members))
        return [
            each
            for each in self.cluster.running()
            if each.node is not None
            and each.node_id not in members
            and addresses.isdisjoint([*each.peers_to_ask, *each.node.peer_addresses.values()])
        ]

    async def _settle(self, nemesis: Nemesis) -> None:
        help_at = self._loop.now + RECOVERY_SECONDS / 2

        def needs_help() -> bool:
            return self._loop.now > help_at and bool(self._stranded())

        await until(self.cluster, lambda: self._has_settled() or needs_help(), "settled cluster")
        for machine in self._stranded():
            machine.restart()  # Only an operator can supply the new addresses.
        await until(self.cluster, self._has_settled, "settled cluster")
        await finish(self.cluster, nemesis.lose_some(self._voters()), "removal of the lost members")
        await until(self.cluster, self._has_settled, "settled cluster")

    async def _check_application(self, application: Application, apis: Apis) -> None:
        cluster = self.cluster

        def has_last_level() -> bool:
            return all(machine.state_machine.level == OWN_RELEASE.level for machine in cluster.running())

        application.find_cluster()
        await finish(cluster, application.stop(), "completion of the application's call")
        await until(cluster, has_last_level, "feature level upgrade")
        tokens = [finish(cluster, check_tokens(apis), "login")] if cluster.conditions.token_seconds else []
        await asyncio.gather(check_puts(cluster, application), *tokens)
        await until(cluster, application.knows_all, "up-to-date mirror")
        if cluster.conditions.token_seconds:
            await finish(cluster, check_stale_password(apis), "login")

    async def _write_and_read(self) -> None:
        client = self._clients[0]
        for turn in range(max(len(self._members()), 1)):
            outcome = await client.operate(OperationKind.PUT, b"key0", 10.0)
            may_lack_session = turn == 0 and self.cluster.max_sessions == CROWDED_SESSIONS
            if may_lack_session and outcome is Outcome.UNKNOWN and client.was_expired:
                # A busy leader drops a large proposal, and a retry needs a session. A new, small write must succeed.
                outcome = await client.operate(OperationKind.DELETE, b"key0", 10.0)
            if outcome is not Outcome.DONE:
                raise Violation(f"progress: a write to a healthy cluster is {outcome.value}; {self.cluster.describe()}")
        await until(self.cluster, self._agrees, "agreement")
        for key in range(10):
            await self._clients[0].operate(OperationKind.GET, b"key%d" % key, 10.0)
        if self._etcd_users is not None:
            await until(self.cluster, self._etcd_users.watchers_are_caught_up, "up-to-date watches")
            await self._etcd_users.read_everywhere()

    def _members(self) -> list[Machine]:
        """Return the machines that the leader lists as members."""
        leader = self.cluster.leader()
        ids = leader.node.members.by_id if leader is not None and leader.node is not None else {}
        return [self.cluster.machines[node_id] for node_id in ids]

    def _voters(self) -> list[Machine]:
        """Return the machines that the leader lists as voters."""
        leader = self.cluster.leader()
        assert leader is not None
        return [self.cluster.machines[node_id] for node_id in sorted(leader.configuration.voters)]

    def _has_settled(self) -> bool:
        """Return whether the membership is stable, known to a quorum, and matches the running machines."""
        leader = self.cluster.leader()
        if leader is None or leader.node is None:
            return False
        members = leader.node.members
        up = {machine.node_id for machine in self.cluster.machines.values() if machine.is_up}
        to_promote = {node_id for node_id in members.configuration.learners if members.by_id[node_id].promote}
        moved = {each for each in members.by_id if members.by_id[each].raft_address != self._address_of(each)}
        # After an in-place migration, a member counts as a voter before it can vote.
        admitted = {each.node_id for each in self.cluster.running() if not each.is_non_member}
        is_complete = up == members.by_id.keys() == admitted and not moved and not to_promote
        # Until a quorum knows of a promotion, the new voter can't compensate for the loss of the leader.
        knowing = {each.node_id for each in self.cluster.running() if each.configuration == members.configuration}
        return is_complete and not members.configuration.is_joint and members.configuration.has_majority(knowing)

    def _address_of(self, node_id: int) -> str:
        return self.cluster.machines[node_id].raft_address

    def _agrees(self) -> bool:
        """Return whether all members have applied the whole log. If so, check that their data is identical."""
        members = self._members()
        nodes = [machine.node.status() for machine in members if machine.node is not None]
        if len(nodes) < len(members) or len({each.applied_index for each in nodes}) != 1:
            return False
        if any(each.applied_index < each.last_index for each in nodes):
            return False
        self.cluster.invariants.agree(members)
        return True


async def _cancel(task: asyncio.Task[None]) -> None:
    """Cancel a task, and raise its exception if it had already failed."""
    task.cancel()
    with suppress(asyncio.CancelledError):
        await task
