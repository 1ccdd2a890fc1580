"""One node's migration steps from etcd's data to membership in the new cluster, with crash recovery.

1. The node blocks etcd with a guard file, and writes an identity without a cluster id, and the `swap` file. After a
   crash, etcd stays blocked and the next start resumes. An error or a signal rolls this back, unless other nodes may
   depend on this one.
2. The node reads etcd's data, and agrees with its peers on the member whose data is used (the source). A candidate for
   source converts its data, and a restart discards the result.
3. The source bootstraps the cluster with all etcd members already added, and the other nodes join. Each stores the
   cluster id.

None of these steps modifies etcd's files.
"""

import asyncio
import secrets
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from copy import copy
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import BinaryIO, Final, TypeVar

from meteora.addresses import Url, parse_address
from meteora.config import NodeConfig
from meteora.durable_files import sync_directory
from meteora.errors import DataDirectoryError, JoinRefused
from meteora.node import Member
from meteora.node.cluster.members import ABSENT
from meteora.observability.logs import get_logger
from meteora.offline.etcd.report import read_report
from meteora.offline.etcd.survey import Survey
from meteora.offline.restore import convert_etcd
from meteora.pb.peer_pb2 import JoinReply, JoinReq
from meteora.pb.swap_pb2 import Note, Report
from meteora.server.background import cancel
from meteora.server.membership.joining import ATTEMPT_SECONDS, JoinFailureLog, join, join_request
from meteora.server.membership.records import member_of
from meteora.server.start.disk import NodeDisk
from meteora.server.start.host import Reception
from meteora.server.swap.agreement import FIX, Act, Agreement, Join, Pledge, Wait
from meteora.server.swap.asking import Swapper, ask_all
from meteora.server.swap.note import read_note, write_note
from meteora.server.swap.reach import Reach
from meteora.server.swap.rule import has_log, name_of
from meteora.storage import etcd_files
from meteora.storage.layout import SWAP
from meteora.storage.throttle import Abandoned
from meteora.transport.dialler import Dialler

PAUSE_SECONDS: Final = 0.1
"""Seconds between polls of the peers."""

LONE_PAUSE_SECONDS: Final = 0.5
"""Seconds between polls while at most one node (usually this one) responds, which may last for days."""

PATIENCE_SECONDS: Final = 2.0
"""Seconds to wait for all voters before a quorum may proceed, unless `CROSS_CHECK_SECONDS` applies."""

CROSS_CHECK_SECONDS: Final = 20.0
"""Seconds to wait for all voters while this node is ahead of all responding peers. An unresponsive voter may also have
the last revisions, and reveal corruption in them.
"""

REFUSAL_GRACE_SECONDS: Final = 10.0
"""Maximum seconds that a node waits after it refuses to migrate, so that its peers can detect the cause too."""

PROGRESS_SECONDS: Final = 5.0
"""Seconds between progress log lines, and before a wait is first logged."""

_Result = TypeVar("_Result")

_log = get_logger("swap")


class Move:
    """One node's migration attempt."""

    def __init__(self, config: NodeConfig, disk: NodeDisk, database: BinaryIO, dialler: Dialler) -> None:
        """`database` is etcd's database file, which must be locked."""
        self._config = config
        self._disk = disk
        self._directory = disk.directory
        self._root = disk.directory.root
        self._database = database
        self._dialler = dialler
        self._note = read_note(self._directory.path)

    async def run(self, reception: Reception) -> Note:
        """Bootstrap or join the new cluster, and return the migration state. Raises a `MeteoraError` or `OSError`."""
        try:
            self._block_etcd()
            report, survey = await self._read_report()
            agreement = self._agreement(report, survey)
            reach = Reach(self._config, report)
            async with reception(Swapper(self._directory.instance_id, agreement.shown, reach)):
                checking = asyncio.create_task(reach.run())
                try:
                    await self._agree(agreement, survey.obstacles, reach)
                finally:
                    await cancel(checking)
        except BaseException:
            self._unblock_etcd()
            raise
        return self._note

    def _block_etcd(self) -> None:
        self._directory.lock.ensure_held()
        # Without the guard file, etcd may have run since the migration state was written.
        is_resumed = (
            etcd_files.has_guard_file(self._root) and 0 != self._note.instance_id == self._directory.instance_id
        )
        if not is_resumed:
            self._note = Note(aside=f"etcd-{datetime.now(UTC):%Y%m%d-%H%M%S}")
            (self._directory.path / SWAP).unlink(missing_ok=True)
            sync_directory(self._directory.path)
            etcd_files.disown(self._root)
        etcd_files.write_guard_file(self._root, self._config.etcd_log_directory, self._directory.lock.layout)
        self._directory.discard_state()
        if not is_resumed:
            self._store(instance_id=self._directory.create_identity(self._config.node_id, _draw()).instance_id)

    def _unblock_etcd(self) -> None:
        if self._directory.lock.is_lost():
            return  # member/ may have been replaced.
        if self._directory.cluster_id or self._note.pledge or self._note.is_joining:
            _log.warning("etcd stays blocked: other members may depend on this node", remedy="start this node again")
            return
        (self._directory.path / SWAP).unlink(missing_ok=True)
        self._directory.discard_identity()
        etcd_files.remove_guard_file(self._root, self._config.etcd_log_directory)
        _log.info("etcd's data is unchanged, and etcd can start")

    def _store(self, **changes: object) -> None:
        for name, value in changes.items():
            setattr(self._note, name, value)
        write_note(self._directory.path, self._note)

    async def _read_report(self) -> tuple[Report, Survey]:
        config, root = self._config, self._root
        log_directory = config.etcd_log_directory or root / etcd_files.LOG
        read = partial(read_report, self._database, root / etcd_files.SNAPSHOTS, log_directory)
        report, survey = await self._work("reading etcd's data", read)
        if not has_log(report):
            own = [
                each.id for each in report.members if each.name == config.name or each.address == config.raft_address
            ]
            if not own:
                raise DataDirectoryError(missing_log_obstacle(log_directory))
            report.member_id = own[0]
        members = ",".join(f"{member.name}={member.address}" for member in report.members)
        _log.info("found etcd's data", revision=report.revision, applied=report.applied_index, members=members)
        return report, survey

    def _agreement(self, report: Report, survey: Survey) -> Agreement:
        def store(pledge: Pledge) -> None:
            self._store(pledge=pledge.ballot, pledged_to=pledge.member_id)

        return Agreement(
            report,
            self._directory.instance_id,
            Pledge(self._note.pledge, self._note.pledged_to),
            store,
            _draw,
            keys_at=survey.keys_at,
        )

    async def _agree(self, agreement: Agreement, obstacles: Sequence[str], reach: Reach) -> None:
        """Run the agreement protocol until the node belongs to a cluster."""
        report, began_at = agreement.standing.report, time.monotonic()
        troubles = JoinFailureLog(_log, ",".join(member.address for member in report.members))
        is_listed = [member.id == report.member_id for member in report.members]
        # A recently added member may not have applied its own addition.
        hints = () if any(is_listed) else self._config.peers_to_ask
        while not self._directory.cluster_id:
            if is_listed == [True]:
                # A sole member needs no peers, but this may be an old copy from a cluster that has since grown.
                replies = await ask_all(self._dialler, self._config.peers_to_ask)
                replies = {address: reply for address, reply in replies.items() if reply.cluster_id}
            else:
                replies = await ask_all(self._dialler, {*agreement.addresses, *hints}, agreement.revisions)
            obstacle = next((f"{each}. Start etcd again to fix this" for each in (*obstacles, *reach.obstacles)), "")
            waited_seconds = time.monotonic() - began_at
            is_patient = waited_seconds < (CROSS_CHECK_SECONDS if agreement.is_ahead_of(replies) else PATIENCE_SECONDS)
            try:
                step = agreement.decide(replies, is_patient=is_patient, obstacle=obstacle)
            except DataDirectoryError as refusal:
                if not obstacle:
                    await _wait_for_peer_refusals(agreement, self._dialler)
                raise DataDirectoryError(f"this node can't migrate etcd's data in {self._root}: {refusal}") from None
            if isinstance(step, Join):
                agreement.standing.ballot, agreement.standing.is_converted = 0, False
                await self._join(step, report)
            elif isinstance(step, Wait):
                if waited_seconds > PROGRESS_SECONDS:
                    troubles.log_failure(f"etcd runs on {reach.etcds}; {step.cause}" if reach.etcds else step.cause)
                await asyncio.sleep(PAUSE_SECONDS if len(replies) > 1 else LONE_PAUSE_SECONDS)
            elif step is Act.CONVERT:
                await self._convert(report)
                agreement.standing.is_converted = True
            else:
                if agreement.is_ahead_of(replies):
                    _log.warning("no responding peer has the last writes, so they were not compared")
                self._bootstrap(report)

    async def _convert(self, report: Report) -> None:
        ids, address = _node_ids(report), _address_in(report, report.member_id)
        members = {
            ids[each.id]: Member(
                "",
                each.address,
                promote=not each.is_learner,
                name=each.name,
                client_urls=() if each.is_learner else ABSENT,
            )
            for each in report.members
        }
        request = join_request(placed(self._config, report, address), self._directory.instance_id)
        node_id = ids[report.member_id]
        members[node_id] = member_of(request)._replace(promote=False)
        self._directory.discard_state()  # An earlier join attempt may have left a log.
        convert = partial(convert_etcd, self._database, self._directory.path, node_id, members)
        contents = await self._work("converting etcd's data", convert)
        _log.info("converted etcd's data", keys=contents.keys, leases=contents.leases, users=contents.users)
        if contents.orphans:
            _log.warning("keys with missing leases will not expire", keys=contents.orphans)

    def _bootstrap(self, report: Report) -> None:
        self._note.origin.CopyFrom(report)
        self._store(cluster_id=_draw(), address=_address_in(report, report.member_id))
        self._directory.set_cluster(self._note.cluster_id, node_id=_node_ids(report)[report.member_id])
        _log.info(
            "created a cluster from etcd's data", cluster=f"{self._directory.cluster_id:016x}", revision=report.revision
        )

    async def _join(self, found: Join, report: Report) -> None:
        """Try to join, with a timeout because the target nodes may be replaced, for example by a restore."""
        address = _address_in(found.origin, report.member_id)
        self._directory.discard_state()
        self._disk.make_log(self._config.node_id)
        self._note.origin.CopyFrom(found.origin)
        self._store(cluster_id=found.cluster_id, address=address, is_joining=True)
        _log.info("copying the data of another member", source=name_of(found.origin))
        request = join_request(
            placed(self._config, found.origin, address), self._directory.instance_id, needs_announcement=True
        )
        request.is_swapping = True
        try:
            async with asyncio.timeout(2 * ATTEMPT_SECONDS):
                reply = await self._ask_to_join(found, request)
        except TimeoutError:
            return
        except JoinRefused as refusal:
            self._store(is_joining=False)
            raise JoinRefused(f"{refusal}. To join as a new member, first move member/ to .member") from None
        if reply.cluster_id == found.cluster_id:
            self._directory.begin_catch_up()
            self._directory.set_cluster(reply.cluster_id, node_id=reply.node_id)

    async def _ask_to_join(self, found: Join, request: JoinReq) -> JoinReply:
        """Join the cluster. With `--auto-replace`, replace the member if this directory is an old copy of it.

        The `swap` file persists that member's role, because its record is gone once the leader removes it.
        """
        ask = partial(join, self._dialler, found.addresses)
        if not self._note.HasField("replaces_replica"):
            try:
                return await ask(request)
            except JoinRefused as refusal:
                if not self._config.auto_replace:
                    raise
                trial = copy(request)
                trial.instance_id, trial.replaces, trial.is_trial = 0, True, True
                try:
                    self._store(replaces_replica=(await ask(trial)).replaces_replica)
                except JoinRefused as cause:
                    raise JoinRefused(f"{refusal}. --auto-replace made no changes, because {cause}") from None
        _log.warning("replacing this node's previous instance", cause="its etcd data is an old copy")
        request.replaces, request.needs_announcement, request.learner = True, False, self._note.replaces_replica
        return await ask(request)

    async def _work(self, what: str, work: Callable[[Callable[[int], None]], _Result]) -> _Result:
        """Process etcd's database in a thread and log the progress. If cancelled, abort and wait for the thread."""
        reported_at, is_cancelled = time.monotonic(), False
        size_bytes = (self._root / etcd_files.DATABASE).stat().st_size

        def on_progress(done_bytes: int) -> None:
            nonlocal reported_at
            if is_cancelled:
                raise Abandoned
            if time.monotonic() - reported_at >= PROGRESS_SECONDS:
                reported_at = time.monotonic()
                _log.info(what, percent=100 * done_bytes // size_bytes)

        _log.info(what, bytes=size_bytes)
        working = asyncio.ensure_future(asyncio.to_thread(work, on_progress))
        try:
            return await asyncio.shield(working)
        finally:
            is_cancelled = True
            await asyncio.gather(working, return_exceptions=True)


def missing_log_obstacle(directory: Path) -> str:
    """Return the blocker message for a member whose etcd log can't be read."""
    return (
        f"etcd's log in {directory} is missing or corrupt. Give this node the --wal-dir that etcd had. Otherwise {FIX}"
    )


async def _wait_for_peer_refusals(agreement: Agreement, dialler: Dialler) -> None:
    """Wait up to `REFUSAL_GRACE_SECONDS` until every reachable migrating peer has also refused."""
    with suppress(TimeoutError):
        async with asyncio.timeout(REFUSAL_GRACE_SECONDS):
            while True:
                replies = (await ask_all(dialler, agreement.addresses)).values()
                if all(reply.standing.is_refusing for reply in replies if reply.HasField("standing")):
                    return
                await asyncio.sleep(PAUSE_SECONDS)


def _node_ids(report: Report) -> dict[int, int]:
    """Map etcd member ids to new node ids."""
    return {member.id: node_id for node_id, member in enumerate(report.members, 1)}


def _address_in(origin: Report, member_id: int) -> str:
    for member in origin.members:
        if member.id == member_id:
            return member.address
    raise DataDirectoryError(
        f"member {member_id:x} was removed from etcd's cluster: to join as a new member, move member/ to .member"
    )


def placed(config: NodeConfig, origin: Report, address: str) -> NodeConfig:
    """Return the configuration with `origin`'s members as the initial cluster, advertising `address`."""
    url = Url(parse_address(address), config.peer_url.is_tls)
    return replace(config, advertise_peer_url=str(url), initial_cluster=tuple(each.address for each in origin.members))


def _draw() -> int:
    return secrets.randbits(63) + 1
