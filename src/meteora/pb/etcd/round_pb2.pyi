from meteora.pb.etcd import rpc_pb2 as _rpc_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class EnterReq(_message.Message):
    __slots__ = ("prefix", "alone")
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    ALONE_FIELD_NUMBER: _ClassVar[int]
    prefix: bytes
    alone: bool
    def __init__(self, prefix: _Optional[bytes] = ..., alone: _Optional[bool] = ...) -> None: ...

class Ticket(_message.Message):
    __slots__ = ("prefix", "number")
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    prefix: bytes
    number: int
    def __init__(self, prefix: _Optional[bytes] = ..., number: _Optional[int] = ...) -> None: ...

class EnterReply(_message.Message):
    __slots__ = ("ticket", "revision", "earlier")
    TICKET_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    EARLIER_FIELD_NUMBER: _ClassVar[int]
    ticket: Ticket
    revision: int
    earlier: _containers.RepeatedCompositeFieldContainer[_rpc_pb2.TxnRequest]
    def __init__(self, ticket: _Optional[_Union[Ticket, _Mapping]] = ..., revision: _Optional[int] = ..., earlier: _Optional[_Iterable[_Union[_rpc_pb2.TxnRequest, _Mapping]]] = ...) -> None: ...

class CommitReq(_message.Message):
    __slots__ = ("ticket", "transaction")
    TICKET_FIELD_NUMBER: _ClassVar[int]
    TRANSACTION_FIELD_NUMBER: _ClassVar[int]
    ticket: Ticket
    transaction: _rpc_pb2.TxnRequest
    def __init__(self, ticket: _Optional[_Union[Ticket, _Mapping]] = ..., transaction: _Optional[_Union[_rpc_pb2.TxnRequest, _Mapping]] = ...) -> None: ...

class LeaveReply(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...
