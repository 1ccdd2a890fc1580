from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Grouping(_message.Message):
    __slots__ = ("separator", "depth", "limit")
    SEPARATOR_FIELD_NUMBER: _ClassVar[int]
    DEPTH_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    separator: bytes
    depth: int
    limit: int
    def __init__(self, separator: _Optional[bytes] = ..., depth: _Optional[int] = ..., limit: _Optional[int] = ...) -> None: ...

class UsageReq(_message.Message):
    __slots__ = ("prefix", "grouping")
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    GROUPING_FIELD_NUMBER: _ClassVar[int]
    prefix: bytes
    grouping: Grouping
    def __init__(self, prefix: _Optional[bytes] = ..., grouping: _Optional[_Union[Grouping, _Mapping]] = ...) -> None: ...

class UsageReply(_message.Message):
    __slots__ = ("total", "rows", "approximate")
    TOTAL_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    APPROXIMATE_FIELD_NUMBER: _ClassVar[int]
    total: PrefixUsage
    rows: _containers.RepeatedCompositeFieldContainer[PrefixUsage]
    approximate: bool
    def __init__(self, total: _Optional[_Union[PrefixUsage, _Mapping]] = ..., rows: _Optional[_Iterable[_Union[PrefixUsage, _Mapping]]] = ..., approximate: _Optional[bool] = ...) -> None: ...

class PrefixUsage(_message.Message):
    __slots__ = ("prefix", "keys", "size_bytes", "history_bytes")
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    HISTORY_BYTES_FIELD_NUMBER: _ClassVar[int]
    prefix: bytes
    keys: int
    size_bytes: int
    history_bytes: int
    def __init__(self, prefix: _Optional[bytes] = ..., keys: _Optional[int] = ..., size_bytes: _Optional[int] = ..., history_bytes: _Optional[int] = ...) -> None: ...

class TopReq(_message.Message):
    __slots__ = ("milliseconds", "grouping", "by_bytes")
    MILLISECONDS_FIELD_NUMBER: _ClassVar[int]
    GROUPING_FIELD_NUMBER: _ClassVar[int]
    BY_BYTES_FIELD_NUMBER: _ClassVar[int]
    milliseconds: int
    grouping: Grouping
    by_bytes: bool
    def __init__(self, milliseconds: _Optional[int] = ..., grouping: _Optional[_Union[Grouping, _Mapping]] = ..., by_bytes: _Optional[bool] = ...) -> None: ...

class TopReply(_message.Message):
    __slots__ = ("node_id", "total", "clients", "hosts", "prefixes", "watches")
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    TOTAL_FIELD_NUMBER: _ClassVar[int]
    CLIENTS_FIELD_NUMBER: _ClassVar[int]
    HOSTS_FIELD_NUMBER: _ClassVar[int]
    PREFIXES_FIELD_NUMBER: _ClassVar[int]
    WATCHES_FIELD_NUMBER: _ClassVar[int]
    node_id: int
    total: Load
    clients: _containers.RepeatedCompositeFieldContainer[Load]
    hosts: _containers.RepeatedCompositeFieldContainer[Load]
    prefixes: _containers.RepeatedCompositeFieldContainer[Load]
    watches: _containers.RepeatedCompositeFieldContainer[LaggingStream]
    def __init__(self, node_id: _Optional[int] = ..., total: _Optional[_Union[Load, _Mapping]] = ..., clients: _Optional[_Iterable[_Union[Load, _Mapping]]] = ..., hosts: _Optional[_Iterable[_Union[Load, _Mapping]]] = ..., prefixes: _Optional[_Iterable[_Union[Load, _Mapping]]] = ..., watches: _Optional[_Iterable[_Union[LaggingStream, _Mapping]]] = ...) -> None: ...

class Load(_message.Message):
    __slots__ = ("caller", "prefix", "reads", "writes", "size_bytes")
    CALLER_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    READS_FIELD_NUMBER: _ClassVar[int]
    WRITES_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    caller: Caller
    prefix: bytes
    reads: int
    writes: int
    size_bytes: int
    def __init__(self, caller: _Optional[_Union[Caller, _Mapping]] = ..., prefix: _Optional[bytes] = ..., reads: _Optional[int] = ..., writes: _Optional[int] = ..., size_bytes: _Optional[int] = ...) -> None: ...

class Caller(_message.Message):
    __slots__ = ("user", "address", "certificate")
    USER_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    CERTIFICATE_FIELD_NUMBER: _ClassVar[int]
    user: str
    address: str
    certificate: str
    def __init__(self, user: _Optional[str] = ..., address: _Optional[str] = ..., certificate: _Optional[str] = ...) -> None: ...

class LaggingStream(_message.Message):
    __slots__ = ("caller", "key", "revisions")
    CALLER_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    REVISIONS_FIELD_NUMBER: _ClassVar[int]
    caller: Caller
    key: bytes
    revisions: int
    def __init__(self, caller: _Optional[_Union[Caller, _Mapping]] = ..., key: _Optional[bytes] = ..., revisions: _Optional[int] = ...) -> None: ...
