from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Record(_message.Message):
    __slots__ = ("type", "crc", "data")
    class Type(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        NONE: _ClassVar[Record.Type]
        METADATA: _ClassVar[Record.Type]
        ENTRY: _ClassVar[Record.Type]
        STATE: _ClassVar[Record.Type]
        CRC: _ClassVar[Record.Type]
        SNAPSHOT: _ClassVar[Record.Type]
    NONE: Record.Type
    METADATA: Record.Type
    ENTRY: Record.Type
    STATE: Record.Type
    CRC: Record.Type
    SNAPSHOT: Record.Type
    TYPE_FIELD_NUMBER: _ClassVar[int]
    CRC_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    type: Record.Type
    crc: int
    data: bytes
    def __init__(self, type: _Optional[_Union[Record.Type, str]] = ..., crc: _Optional[int] = ..., data: _Optional[bytes] = ...) -> None: ...

class Metadata(_message.Message):
    __slots__ = ("member_id", "cluster_id")
    MEMBER_ID_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    member_id: int
    cluster_id: int
    def __init__(self, member_id: _Optional[int] = ..., cluster_id: _Optional[int] = ...) -> None: ...

class State(_message.Message):
    __slots__ = ("term", "vote", "commit")
    TERM_FIELD_NUMBER: _ClassVar[int]
    VOTE_FIELD_NUMBER: _ClassVar[int]
    COMMIT_FIELD_NUMBER: _ClassVar[int]
    term: int
    vote: int
    commit: int
    def __init__(self, term: _Optional[int] = ..., vote: _Optional[int] = ..., commit: _Optional[int] = ...) -> None: ...

class Position(_message.Message):
    __slots__ = ("index", "term")
    INDEX_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    index: int
    term: int
    def __init__(self, index: _Optional[int] = ..., term: _Optional[int] = ...) -> None: ...

class Entry(_message.Message):
    __slots__ = ("type", "term", "index", "data")
    TYPE_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    type: int
    term: int
    index: int
    data: bytes
    def __init__(self, type: _Optional[int] = ..., term: _Optional[int] = ..., index: _Optional[int] = ..., data: _Optional[bytes] = ...) -> None: ...

class MemberChange(_message.Message):
    __slots__ = ("type", "member_id", "context")
    class Type(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        ADD: _ClassVar[MemberChange.Type]
        REMOVE: _ClassVar[MemberChange.Type]
        UPDATE: _ClassVar[MemberChange.Type]
        ADD_LEARNER: _ClassVar[MemberChange.Type]
    ADD: MemberChange.Type
    REMOVE: MemberChange.Type
    UPDATE: MemberChange.Type
    ADD_LEARNER: MemberChange.Type
    TYPE_FIELD_NUMBER: _ClassVar[int]
    MEMBER_ID_FIELD_NUMBER: _ClassVar[int]
    CONTEXT_FIELD_NUMBER: _ClassVar[int]
    type: MemberChange.Type
    member_id: int
    context: bytes
    def __init__(self, type: _Optional[_Union[MemberChange.Type, str]] = ..., member_id: _Optional[int] = ..., context: _Optional[bytes] = ...) -> None: ...

class Request(_message.Message):
    __slots__ = ("v2", "grant", "revocation", "enable_auth", "range", "compaction", "alarm", "lease_checkpoint", "authenticate", "auth_status", "user_get", "user_list", "role_list", "role_get", "cluster_version", "member_attributes", "downgrade")
    class Grant(_message.Message):
        __slots__ = ("id",)
        ID_FIELD_NUMBER: _ClassVar[int]
        id: int
        def __init__(self, id: _Optional[int] = ...) -> None: ...
    class Revocation(_message.Message):
        __slots__ = ("id",)
        ID_FIELD_NUMBER: _ClassVar[int]
        id: int
        def __init__(self, id: _Optional[int] = ...) -> None: ...
    V2_FIELD_NUMBER: _ClassVar[int]
    GRANT_FIELD_NUMBER: _ClassVar[int]
    REVOCATION_FIELD_NUMBER: _ClassVar[int]
    ENABLE_AUTH_FIELD_NUMBER: _ClassVar[int]
    RANGE_FIELD_NUMBER: _ClassVar[int]
    COMPACTION_FIELD_NUMBER: _ClassVar[int]
    ALARM_FIELD_NUMBER: _ClassVar[int]
    LEASE_CHECKPOINT_FIELD_NUMBER: _ClassVar[int]
    AUTHENTICATE_FIELD_NUMBER: _ClassVar[int]
    AUTH_STATUS_FIELD_NUMBER: _ClassVar[int]
    USER_GET_FIELD_NUMBER: _ClassVar[int]
    USER_LIST_FIELD_NUMBER: _ClassVar[int]
    ROLE_LIST_FIELD_NUMBER: _ClassVar[int]
    ROLE_GET_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_VERSION_FIELD_NUMBER: _ClassVar[int]
    MEMBER_ATTRIBUTES_FIELD_NUMBER: _ClassVar[int]
    DOWNGRADE_FIELD_NUMBER: _ClassVar[int]
    v2: bytes
    grant: Request.Grant
    revocation: Request.Revocation
    enable_auth: bytes
    range: bytes
    compaction: bytes
    alarm: bytes
    lease_checkpoint: bytes
    authenticate: bytes
    auth_status: bytes
    user_get: bytes
    user_list: bytes
    role_list: bytes
    role_get: bytes
    cluster_version: bytes
    member_attributes: bytes
    downgrade: bytes
    def __init__(self, v2: _Optional[bytes] = ..., grant: _Optional[_Union[Request.Grant, _Mapping]] = ..., revocation: _Optional[_Union[Request.Revocation, _Mapping]] = ..., enable_auth: _Optional[bytes] = ..., range: _Optional[bytes] = ..., compaction: _Optional[bytes] = ..., alarm: _Optional[bytes] = ..., lease_checkpoint: _Optional[bytes] = ..., authenticate: _Optional[bytes] = ..., auth_status: _Optional[bytes] = ..., user_get: _Optional[bytes] = ..., user_list: _Optional[bytes] = ..., role_list: _Optional[bytes] = ..., role_get: _Optional[bytes] = ..., cluster_version: _Optional[bytes] = ..., member_attributes: _Optional[bytes] = ..., downgrade: _Optional[bytes] = ...) -> None: ...

class SnapshotFile(_message.Message):
    __slots__ = ("crc", "data")
    CRC_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    crc: int
    data: bytes
    def __init__(self, crc: _Optional[int] = ..., data: _Optional[bytes] = ...) -> None: ...

class Snapshot(_message.Message):
    __slots__ = ("store", "place")
    class Place(_message.Message):
        __slots__ = ("index",)
        INDEX_FIELD_NUMBER: _ClassVar[int]
        index: int
        def __init__(self, index: _Optional[int] = ...) -> None: ...
    STORE_FIELD_NUMBER: _ClassVar[int]
    PLACE_FIELD_NUMBER: _ClassVar[int]
    store: bytes
    place: Snapshot.Place
    def __init__(self, store: _Optional[bytes] = ..., place: _Optional[_Union[Snapshot.Place, _Mapping]] = ...) -> None: ...
