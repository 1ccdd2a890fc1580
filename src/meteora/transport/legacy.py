"""Protobuf encoding of Raft messages, for members running release 0.4.0 or earlier.

Messages are converted to and from the packed format, so queues and validation handle only that format. Flags that have
no field in `peer.proto` are dropped.
"""

from collections.abc import Iterable

from meteora.pb import peer_pb2
from meteora.transport.packed import HEAD, HEAD_BYTES, LENGTH, LENGTH_BYTES, REJECT, pack_batch, unknown_kind

_MAX_KIND = 0xFF


def to_protobuf(packed: bytes) -> peer_pb2.Message:
    """Convert a locally packed message to protobuf."""
    kind, flags, term, index, log_term, commit, hint, context_bytes, count = HEAD.unpack_from(packed)
    at = HEAD_BYTES + context_bytes
    message = peer_pb2.Message(
        kind=kind,
        term=term,
        index=index,
        log_term=log_term,
        commit=commit,
        reject=bool(flags & REJECT),
        hint=hint,
        context=packed[HEAD_BYTES:at],
    )
    for _ in range(count):
        start = at + LENGTH_BYTES
        at = start + LENGTH.unpack_from(packed, at)[0]
        message.entries.append(packed[start:at])
    return message


def from_protobuf(messages: Iterable[peer_pb2.Message]) -> bytes:
    """Convert protobuf messages to an unvalidated packed batch. Raise `MalformedBatch` for a kind over 255."""
    parts: list[bytes] = []
    for message in messages:
        if message.kind > _MAX_KIND:
            raise unknown_kind(message.kind)
        flags = REJECT if message.reject else 0
        numbers = message.term, message.index, message.log_term, message.commit, message.hint
        parts += HEAD.pack(message.kind, flags, *numbers, len(message.context), len(message.entries)), message.context
        for entry in message.entries:
            parts += LENGTH.pack(len(entry)), entry
    return pack_batch(parts)
