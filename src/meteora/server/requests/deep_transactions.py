"""Parses transactions that are nested deeper than protobuf reads.

etcd takes 128 transactions within one another. Protobuf stops at 100 messages, and each level has two. So a deep
transaction gets a type of its own, in which the transactions below `LEVELS` levels stay encoded until they are needed.
"""

from functools import cache
from typing import Any, Final

from google.protobuf.descriptor_pb2 import FileDescriptorProto
from google.protobuf.message import DecodeError
from google.protobuf.message_factory import GetMessageClass

from meteora.descriptors import POOL
from meteora.pb.etcd import rpc_pb2

LEVELS: Final = 43
"""Levels that are parsed at once: the deepest transaction takes three passes."""


def parse_transaction(encoded: bytes) -> Any:
    """Return a `TxnRequest`, or its like in which a `request_txn` may be bytes. Raises `DecodeError`."""
    try:
        return rpc_pb2.TxnRequest.FromString(encoded)
    except DecodeError:
        return _deep_type().FromString(encoded)


@cache
def _deep_type() -> Any:
    file = FileDescriptorProto(name="deep.proto", package="deep", syntax="proto3", dependency=[rpc_pb2.DESCRIPTOR.name])
    for level in range(LEVELS):
        transaction, operation = file.message_type.add(), file.message_type.add()
        rpc_pb2.TxnRequest.DESCRIPTOR.CopyToProto(transaction)
        rpc_pb2.RequestOp.DESCRIPTOR.CopyToProto(operation)
        transaction.name, operation.name = f"TxnRequest{level}", f"RequestOp{level}"
        _, success, failure = transaction.field
        success.type_name = failure.type_name = f".deep.RequestOp{level}"
        operation.field[-1].type_name = f".deep.TxnRequest{level + 1}"
    deepest = file.message_type[-1].field[-1]
    deepest.ClearField("type_name")
    deepest.type = deepest.TYPE_BYTES
    POOL.AddSerializedFile(file.SerializeToString())
    return GetMessageClass(POOL.FindMessageTypeByName("deep.TxnRequest0"))
