"""Read results."""

from dataclasses import dataclass

from meteora.pb import common_pb2, kv_pb2


@dataclass(frozen=True, slots=True)
class SerializableRead:
    """The value of a key on one node, with a bound on its staleness if one is known."""

    value: bytes | None
    """The value; None if the key did not exist."""
    applied_index: int
    """A lower bound on the node's applied index at the time of the read; 0 from etcd."""
    staleness_seconds: float | None
    """Maximum staleness in seconds: the read reflects every write acknowledged more than this long before the response.
    None if unknown, for example because the server is etcd or has just started.
    """


def value_of(reply: kv_pb2.GetReply | kv_pb2.Result) -> bytes | None:
    """Return the value in a reply; None if there is no such key."""
    return None if reply.state == common_pb2.NOT_FOUND else reply.value


def serializable_read(reply: kv_pb2.GetReply | kv_pb2.Result) -> SerializableRead:
    """Return the result of a serializable read."""
    is_known = reply.HasField("staleness_milliseconds")
    staleness_seconds = reply.staleness_milliseconds / 1000 if is_known else None
    return SerializableRead(value_of(reply), reply.applied_index, staleness_seconds)
