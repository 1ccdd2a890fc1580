"""The results of reads."""

from dataclasses import dataclass

from meteora.pb import common_pb2, kv_pb2


@dataclass(frozen=True, slots=True)
class SerializableRead:
    """The value of a key on one node, and how old it may be."""

    value: bytes | None
    """None: there was no such key."""
    applied_index: int
    """Last log entry that the node had applied, at least; 0 from an etcd."""
    staleness_seconds: float | None
    """Longest age of a write that the read may have missed. Each write acknowledged earlier than this before the answer
    is included. None: the node can't tell, because it is an etcd, or has had no leader since its start."""


def value_of(reply: kv_pb2.GetReply | kv_pb2.Result) -> bytes | None:
    """Return the value in a reply; None if there is no such key."""
    return None if reply.state == common_pb2.NOT_FOUND else reply.value


def serializable_read(reply: kv_pb2.GetReply | kv_pb2.Result) -> SerializableRead:
    """Return the result of a serializable read."""
    is_known = reply.HasField("staleness_milliseconds")
    staleness_seconds = reply.staleness_milliseconds / 1000 if is_known else None
    return SerializableRead(value_of(reply), reply.applied_index, staleness_seconds)
