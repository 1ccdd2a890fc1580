"""The receiving side, which admits peer streams and passes their batches and snapshots to the node."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing
from typing import NoReturn

import grpc

from meteora.errors import MeteoraError, SnapshotDamaged
from meteora.features import Release
from meteora.observability.logs import OnceLog, get_logger
from meteora.pb import peer_pb2
from meteora.pb.peer_pb2_grpc import PeerServiceServicer
from meteora.rpc.host import each_request
from meteora.transport.codec import (
    ADDRESS_METADATA_KEY,
    INSTANCE_METADATA_KEY,
    LEVEL_METADATA_KEY,
    PROTOCOL_VERSION,
    REFUSAL_METADATA_KEY,
    RUN_METADATA_KEY,
    VERSION_METADATA_KEY,
    MalformedBatch,
    encode_promises,
)
from meteora.transport.intake import Intake, Reception, Refused, Stated
from meteora.transport.interface import (
    REMOVALS,
    Identity,
    Inbox,
    IncomingSnapshot,
    Refusal,
    SnapshotChunk,
    SnapshotPosition,
)

PART_TIMEOUT_SECONDS = 30.0
"""Timeout for the next snapshot chunk. A stalled sender must not block other transfers."""

_MAX_NUMBER = 2**64 - 1
_MAX_DIGITS = len(str(_MAX_NUMBER))
_MAX_VERSION_CHARACTERS = 40

_Context = grpc.aio.ServicerContext[peer_pb2.Batch, peer_pb2.Welcome]
_SnapshotContext = grpc.aio.ServicerContext[peer_pb2.SnapshotPart, peer_pb2.SnapshotWanted]

_Introduction = peer_pb2.Batch | peer_pb2.SnapshotOffer
"""The message types that identify the sender, the receiver and the cluster."""

_log = get_logger("transport")


class SnapshotStalled(MeteoraError):
    """The snapshot sender has stalled. The receiver aborts the transfer and reports this error to the sender."""


class PeerReceiver(PeerServiceServicer):
    """`PeerService` without `Join`, which the server adds. Packed batches require Meteora's gRPC server."""

    def __init__(self, identity: Identity, inbox: Inbox) -> None:
        self._identity = identity
        self._inbox = inbox
        self._refusals = OnceLog(_log)
        self._reception = Reception(identity, inbox)
        self.received_bytes = self._reception.received_bytes
        """Bytes of accepted batches by sender, excluding snapshots."""

    async def SendSnapshot(  # noqa: N802  the method's name in the proto
        self, request_iterator: AsyncIterator[peer_pb2.SnapshotPart], context: _SnapshotContext
    ) -> AsyncIterator[peer_pb2.SnapshotWanted]:
        """Receive a snapshot and acknowledge its chunks, or report the reason for rejecting it."""
        offer = (await anext(request_iterator, peer_pb2.SnapshotPart())).offer
        refusal = self._reception.refusal_of(offer, _stated_by(context))
        if refusal is not None:
            await self._refuse(offer, refusal, context)
        try:
            incoming = self._inbox.offered(offer.sender, offer.term, offer.manifest)
        except MeteoraError as error:
            await context.abort(grpc.StatusCode.FAILED_PRECONDITION, str(error))
        try:
            async with aclosing(_take(request_iterator, incoming)) as answers:
                async for wanted in answers:
                    yield wanted
        except MeteoraError as error:
            yield peer_pb2.SnapshotWanted(refusal=str(error), is_damaged=isinstance(error, SnapshotDamaged))
            async for _ in request_iterator:
                pass  # Discard the chunks in flight.

    async def Exchange(  # noqa: N802  the method's name in the proto
        self, request_iterator: AsyncIterator[peer_pb2.Batch], context: _Context
    ) -> AsyncIterator[peer_pb2.Welcome]:
        """Receive batches. Fail with FAILED_PRECONDITION for a rejected sender, or DATA_LOSS for a bad batch."""
        stated = _stated_by(context)
        introduction = await anext(request_iterator, None)
        if introduction is None:
            return
        intake = Intake(self._reception, stated, introduction)
        try:
            messages = intake.checked(introduction)
            address = _value_of(context, ADDRESS_METADATA_KEY)
            promises = self._inbox.introduced(introduction.sender, stated.instance_id, address, stated.release)
            yield peer_pb2.Welcome(
                node_id=self._identity.node_id,
                run_id=self._identity.run_id,
                promises=encode_promises(promises),
                takes_parts=True,
                takes_packed=True,
            )
            intake.pass_on(introduction, messages, introduction.ByteSize())
            await each_request(request_iterator, intake.take)
        except Refused as refused:
            await self._refuse(refused.batch, refused.refusal, context)
        except MalformedBatch as error:
            _log.error("batch dropped", sender=introduction.sender, sender_address=context.peer(), cause=error)
            await context.abort(grpc.StatusCode.DATA_LOSS, str(error))
        finally:
            intake.close()

    async def _refuse(self, batch: _Introduction, refusal: Refusal, context: _Context | _SnapshotContext) -> NoReturn:
        detail = self._explain(batch, refusal, _stated_by(context).release)
        # Rejecting a removed member is expected, so it is not logged as a warning.
        log = self._refusals.info if refusal in REMOVALS else self._refusals.warning
        log(
            "peer refused",
            (batch.sender, batch.cluster_id, refusal),
            sender=batch.sender,
            sender_address=context.peer(),
            reason=refusal,
            detail=detail,
        )
        metadata = ((REFUSAL_METADATA_KEY, refusal.value),)
        await context.abort(grpc.StatusCode.FAILED_PRECONDITION, detail, metadata)

    def _explain(self, batch: _Introduction, refusal: Refusal, release: Release) -> str:
        """Return a human-readable reason for both nodes' logs."""
        cluster_id, node_id = self._identity.cluster_id, self._identity.node_id
        match refusal:
            case Refusal.PROTOCOL_VERSION:
                return f"node {node_id} speaks version {PROTOCOL_VERSION} of the protocol, not {batch.protocol_version}"
            case Refusal.FOREIGN_CLUSTER:
                return f"node {node_id} belongs to cluster {cluster_id:016x}, not {batch.cluster_id:016x}"
            case Refusal.WRONG_RECEIVER:
                return (
                    f"this is node {node_id}, not node {batch.receiver}: the address is outdated, or two nodes share it"
                )
            case Refusal.FORGED_SENDER:
                return f"node {batch.sender} can't be the sender of a message to node {node_id}"
            case Refusal.REMOVED_SENDER | Refusal.REMOVED_LONG_AGO:
                return f"node {batch.sender} was removed from the cluster"
            case Refusal.RELEASE_TOO_OLD:
                return (
                    f"node {batch.sender} runs {release}, but this cluster requires a higher feature level: start it "
                    "with the same release and options as the other members"
                )
            case Refusal.SECOND_PROCESS:
                return (
                    f"node {node_id} is connected to another process that runs as node {batch.sender}: stop one of "
                    "the two. To use a copy of a data directory as a separate cluster, run 'meteora recover "
                    "--force-new-cluster' on it"
                )


def _stated_by(context: _Context | _SnapshotContext) -> Stated:
    version = _value_of(context, VERSION_METADATA_KEY)[:_MAX_VERSION_CHARACTERS]
    release = Release(_number_of(context, LEVEL_METADATA_KEY), version)
    return Stated(_number_of(context, INSTANCE_METADATA_KEY), _number_of(context, RUN_METADATA_KEY), release)


def _number_of(context: _Context | _SnapshotContext, key: str) -> int:
    value = _value_of(context, key)
    number = int(value) if len(value) <= _MAX_DIGITS and value.isdecimal() else 0
    return number if number <= _MAX_NUMBER else 0


def _value_of(context: _Context | _SnapshotContext, key: str) -> str:
    """Return the sender's metadata under `key`; empty if there is none."""
    values = (value for stated_key, value in context.invocation_metadata() or () if stated_key == key)
    return str(next(values, ""))


async def _take(
    parts: AsyncIterator[peer_pb2.SnapshotPart], incoming: IncomingSnapshot
) -> AsyncGenerator[peer_pb2.SnapshotWanted, None]:
    """Write snapshot chunks, yielding the next expected position until done. May raise `MeteoraError`."""
    try:
        position = await incoming.begin()
        while not incoming.is_complete:
            yield _wanted(position)
            part = await _next_part(parts)
            if part is None:
                return
            chunk = SnapshotChunk(SnapshotPosition(part.table_number, part.offset_bytes), part.data, part.checksum)
            position = await incoming.write(chunk)
        # Install before acknowledging, because the sender immediately resumes replication after the snapshot.
        await incoming.finish()
        yield _wanted(position, is_complete=True)
    finally:
        incoming.close()


async def _next_part(parts: AsyncIterator[peer_pb2.SnapshotPart]) -> peer_pb2.SnapshotPart | None:
    """Return the next chunk, or None at the end. Raise `SnapshotStalled` on timeout."""
    try:
        async with asyncio.timeout(PART_TIMEOUT_SECONDS):
            return await anext(parts, None)
    except TimeoutError:
        raise SnapshotStalled(f"no snapshot chunk arrived for {PART_TIMEOUT_SECONDS:g} s") from None


def _wanted(position: SnapshotPosition, *, is_complete: bool = False) -> peer_pb2.SnapshotWanted:
    table_number, offset_bytes = position
    return peer_pb2.SnapshotWanted(table_number=table_number, offset_bytes=offset_bytes, is_complete=is_complete)
