from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Member(_message.Message):
    __slots__ = ("id", "name", "address", "is_learner")
    ID_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    IS_LEARNER_FIELD_NUMBER: _ClassVar[int]
    id: int
    name: str
    address: str
    is_learner: bool
    def __init__(self, id: _Optional[int] = ..., name: _Optional[str] = ..., address: _Optional[str] = ..., is_learner: _Optional[bool] = ...) -> None: ...

class Position(_message.Message):
    __slots__ = ("term", "index")
    TERM_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    term: int
    index: int
    def __init__(self, term: _Optional[int] = ..., index: _Optional[int] = ...) -> None: ...

class Report(_message.Message):
    __slots__ = ("cluster_id", "member_id", "members", "applied_index", "last_change", "last_effective", "revision", "checksum", "checksum_scope", "first_index", "restored_ids", "digests")
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    MEMBER_ID_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    APPLIED_INDEX_FIELD_NUMBER: _ClassVar[int]
    LAST_CHANGE_FIELD_NUMBER: _ClassVar[int]
    LAST_EFFECTIVE_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    CHECKSUM_FIELD_NUMBER: _ClassVar[int]
    CHECKSUM_SCOPE_FIELD_NUMBER: _ClassVar[int]
    FIRST_INDEX_FIELD_NUMBER: _ClassVar[int]
    RESTORED_IDS_FIELD_NUMBER: _ClassVar[int]
    DIGESTS_FIELD_NUMBER: _ClassVar[int]
    cluster_id: int
    member_id: int
    members: _containers.RepeatedCompositeFieldContainer[Member]
    applied_index: int
    last_change: Position
    last_effective: Position
    revision: int
    checksum: int
    checksum_scope: str
    first_index: int
    restored_ids: _containers.RepeatedScalarFieldContainer[int]
    digests: Digests
    def __init__(self, cluster_id: _Optional[int] = ..., member_id: _Optional[int] = ..., members: _Optional[_Iterable[_Union[Member, _Mapping]]] = ..., applied_index: _Optional[int] = ..., last_change: _Optional[_Union[Position, _Mapping]] = ..., last_effective: _Optional[_Union[Position, _Mapping]] = ..., revision: _Optional[int] = ..., checksum: _Optional[int] = ..., checksum_scope: _Optional[str] = ..., first_index: _Optional[int] = ..., restored_ids: _Optional[_Iterable[int]] = ..., digests: _Optional[_Union[Digests, _Mapping]] = ...) -> None: ...

class Digests(_message.Message):
    __slots__ = ("keys", "first_revision", "rights", "auth_revision", "rest")
    KEYS_FIELD_NUMBER: _ClassVar[int]
    FIRST_REVISION_FIELD_NUMBER: _ClassVar[int]
    RIGHTS_FIELD_NUMBER: _ClassVar[int]
    AUTH_REVISION_FIELD_NUMBER: _ClassVar[int]
    REST_FIELD_NUMBER: _ClassVar[int]
    keys: int
    first_revision: int
    rights: int
    auth_revision: int
    rest: int
    def __init__(self, keys: _Optional[int] = ..., first_revision: _Optional[int] = ..., rights: _Optional[int] = ..., auth_revision: _Optional[int] = ..., rest: _Optional[int] = ...) -> None: ...

class Standing(_message.Message):
    __slots__ = ("report", "ballot", "is_converted", "pledge", "is_refusing", "keys_at")
    class KeysAtEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: int
        value: int
        def __init__(self, key: _Optional[int] = ..., value: _Optional[int] = ...) -> None: ...
    REPORT_FIELD_NUMBER: _ClassVar[int]
    BALLOT_FIELD_NUMBER: _ClassVar[int]
    IS_CONVERTED_FIELD_NUMBER: _ClassVar[int]
    PLEDGE_FIELD_NUMBER: _ClassVar[int]
    IS_REFUSING_FIELD_NUMBER: _ClassVar[int]
    KEYS_AT_FIELD_NUMBER: _ClassVar[int]
    report: Report
    ballot: int
    is_converted: bool
    pledge: int
    is_refusing: bool
    keys_at: _containers.ScalarMap[int, int]
    def __init__(self, report: _Optional[_Union[Report, _Mapping]] = ..., ballot: _Optional[int] = ..., is_converted: _Optional[bool] = ..., pledge: _Optional[int] = ..., is_refusing: _Optional[bool] = ..., keys_at: _Optional[_Mapping[int, int]] = ...) -> None: ...

class Note(_message.Message):
    __slots__ = ("instance_id", "pledge", "pledged_to", "origin", "cluster_id", "address", "is_joining", "is_complete", "aside", "replaces_replica")
    INSTANCE_ID_FIELD_NUMBER: _ClassVar[int]
    PLEDGE_FIELD_NUMBER: _ClassVar[int]
    PLEDGED_TO_FIELD_NUMBER: _ClassVar[int]
    ORIGIN_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    IS_JOINING_FIELD_NUMBER: _ClassVar[int]
    IS_COMPLETE_FIELD_NUMBER: _ClassVar[int]
    ASIDE_FIELD_NUMBER: _ClassVar[int]
    REPLACES_REPLICA_FIELD_NUMBER: _ClassVar[int]
    instance_id: int
    pledge: int
    pledged_to: int
    origin: Report
    cluster_id: int
    address: str
    is_joining: bool
    is_complete: bool
    aside: str
    replaces_replica: bool
    def __init__(self, instance_id: _Optional[int] = ..., pledge: _Optional[int] = ..., pledged_to: _Optional[int] = ..., origin: _Optional[_Union[Report, _Mapping]] = ..., cluster_id: _Optional[int] = ..., address: _Optional[str] = ..., is_joining: _Optional[bool] = ..., is_complete: _Optional[bool] = ..., aside: _Optional[str] = ..., replaces_replica: _Optional[bool] = ...) -> None: ...
