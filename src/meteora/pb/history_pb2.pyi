from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Action(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    NONE: _ClassVar[Action]
    CREATE: _ClassVar[Action]
    REVERT: _ClassVar[Action]
    DELETE: _ClassVar[Action]
    LEASED: _ClassVar[Action]
    CHANGED: _ClassVar[Action]
NONE: Action
CREATE: Action
REVERT: Action
DELETE: Action
LEASED: Action
CHANGED: Action

class HistoryReq(_message.Message):
    __slots__ = ("key", "range_end", "limit", "before")
    KEY_FIELD_NUMBER: _ClassVar[int]
    RANGE_END_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    BEFORE_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    range_end: bytes
    limit: int
    before: Position
    def __init__(self, key: _Optional[bytes] = ..., range_end: _Optional[bytes] = ..., limit: _Optional[int] = ..., before: _Optional[_Union[Position, _Mapping]] = ...) -> None: ...

class Position(_message.Message):
    __slots__ = ("revision", "number")
    REVISION_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    revision: int
    number: int
    def __init__(self, revision: _Optional[int] = ..., number: _Optional[int] = ...) -> None: ...

class HistoryReply(_message.Message):
    __slots__ = ("changes", "next")
    CHANGES_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    changes: _containers.RepeatedCompositeFieldContainer[Change]
    next: Position
    def __init__(self, changes: _Optional[_Iterable[_Union[Change, _Mapping]]] = ..., next: _Optional[_Union[Position, _Mapping]] = ...) -> None: ...

class Change(_message.Message):
    __slots__ = ("key", "revision", "unix_ms", "deleted", "value", "create_revision", "lease")
    KEY_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    DELETED_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    CREATE_REVISION_FIELD_NUMBER: _ClassVar[int]
    LEASE_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    revision: int
    unix_ms: int
    deleted: bool
    value: bytes
    create_revision: int
    lease: int
    def __init__(self, key: _Optional[bytes] = ..., revision: _Optional[int] = ..., unix_ms: _Optional[int] = ..., deleted: _Optional[bool] = ..., value: _Optional[bytes] = ..., create_revision: _Optional[int] = ..., lease: _Optional[int] = ...) -> None: ...

class UndoReq(_message.Message):
    __slots__ = ("revision", "prefix", "to_revision", "planned_at")
    REVISION_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    TO_REVISION_FIELD_NUMBER: _ClassVar[int]
    PLANNED_AT_FIELD_NUMBER: _ClassVar[int]
    revision: int
    prefix: bytes
    to_revision: int
    planned_at: int
    def __init__(self, revision: _Optional[int] = ..., prefix: _Optional[bytes] = ..., to_revision: _Optional[int] = ..., planned_at: _Optional[int] = ...) -> None: ...

class PlanUndoReply(_message.Message):
    __slots__ = ("planned_at", "steps")
    PLANNED_AT_FIELD_NUMBER: _ClassVar[int]
    STEPS_FIELD_NUMBER: _ClassVar[int]
    planned_at: int
    steps: _containers.RepeatedCompositeFieldContainer[Step]
    def __init__(self, planned_at: _Optional[int] = ..., steps: _Optional[_Iterable[_Union[Step, _Mapping]]] = ...) -> None: ...

class Step(_message.Message):
    __slots__ = ("key", "action", "value_bytes")
    KEY_FIELD_NUMBER: _ClassVar[int]
    ACTION_FIELD_NUMBER: _ClassVar[int]
    VALUE_BYTES_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    action: Action
    value_bytes: int
    def __init__(self, key: _Optional[bytes] = ..., action: _Optional[_Union[Action, str]] = ..., value_bytes: _Optional[int] = ...) -> None: ...

class RevertReq(_message.Message):
    __slots__ = ("changes", "planned_at")
    CHANGES_FIELD_NUMBER: _ClassVar[int]
    PLANNED_AT_FIELD_NUMBER: _ClassVar[int]
    changes: _containers.RepeatedCompositeFieldContainer[Reversal]
    planned_at: int
    def __init__(self, changes: _Optional[_Iterable[_Union[Reversal, _Mapping]]] = ..., planned_at: _Optional[int] = ...) -> None: ...

class Reversal(_message.Message):
    __slots__ = ("key", "value", "deletes", "mod_revision")
    KEY_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    DELETES_FIELD_NUMBER: _ClassVar[int]
    MOD_REVISION_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    value: bytes
    deletes: bool
    mod_revision: int
    def __init__(self, key: _Optional[bytes] = ..., value: _Optional[bytes] = ..., deletes: _Optional[bool] = ..., mod_revision: _Optional[int] = ...) -> None: ...

class UndoReply(_message.Message):
    __slots__ = ("revision", "conflicts")
    REVISION_FIELD_NUMBER: _ClassVar[int]
    CONFLICTS_FIELD_NUMBER: _ClassVar[int]
    revision: int
    conflicts: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, revision: _Optional[int] = ..., conflicts: _Optional[_Iterable[bytes]] = ...) -> None: ...
