"""The clients of a Meteora cluster: one for asyncio, and its blocking twin for threads.

They connect to KV addresses only. `core` decides for both, without I/O, and `net` sends and receives. `aio` has the
requests of the asyncio client, and `_generated` their blocking twins. `recipes` has watches, leases and locks once, for
asyncio; the blocking client runs them in a thread.
"""

from meteora.client._generated.client import Client
from meteora.client.async_client import AsyncClient
from meteora.client.backup import BackupPart
from meteora.client.cluster_status import ClusterStatus, MemberRole, MemberStatus, NodeProgress, NodeRoom
from meteora.client.entries import Change, Condition, Delete, Entry, Put, absent
from meteora.client.errors import Conflict, HistoryGone, LeaseLost, LockBusy, LockLost, NotSupported, UndoConflict
from meteora.client.inspection import Activity, LaggingWatch, Load, PrefixUsage, Usage
from meteora.client.past import PastChange, UndoPlan, UndoStep
from meteora.client.reading import SerializableRead
from meteora.client.recipes.announcement import AsyncAnnouncement
from meteora.client.recipes.blocking import Announcement, Changes
from meteora.client.recipes.blocking_lock import Lease, Lock
from meteora.client.recipes.blocking_mirror import Mirror, Shared
from meteora.client.recipes.job import AsyncJob, Job
from meteora.client.recipes.lease import AsyncLease
from meteora.client.recipes.lock import AsyncLock
from meteora.client.recipes.mirror import AsyncMirror
from meteora.client.recipes.shared import AsyncShared
from meteora.client.recipes.watch import AsyncChanges
from meteora.client.tls import TlsConfig
from meteora.client.users import Permission, UsersStatus, end_of_prefix
from meteora.errors import (
    ChangeRefused,
    InvalidRequest,
    NoRoom,
    NotApplied,
    OutcomeUnknown,
    Overloaded,
    PermissionDenied,
    RequestError,
    Unauthenticated,
)

__all__ = [
    "Activity",
    "Announcement",
    "AsyncAnnouncement",
    "AsyncChanges",
    "AsyncClient",
    "AsyncJob",
    "AsyncLease",
    "AsyncLock",
    "AsyncMirror",
    "AsyncShared",
    "BackupPart",
    "Change",
    "ChangeRefused",
    "Changes",
    "Client",
    "ClusterStatus",
    "Condition",
    "Conflict",
    "Delete",
    "Entry",
    "HistoryGone",
    "InvalidRequest",
    "Job",
    "LaggingWatch",
    "Lease",
    "LeaseLost",
    "Load",
    "Lock",
    "LockBusy",
    "LockLost",
    "MemberRole",
    "MemberStatus",
    "Mirror",
    "NoRoom",
    "NodeProgress",
    "NodeRoom",
    "NotApplied",
    "NotSupported",
    "OutcomeUnknown",
    "Overloaded",
    "PastChange",
    "Permission",
    "PermissionDenied",
    "PrefixUsage",
    "Put",
    "RequestError",
    "SerializableRead",
    "Shared",
    "TlsConfig",
    "Unauthenticated",
    "UndoConflict",
    "UndoPlan",
    "UndoStep",
    "Usage",
    "UsersStatus",
    "absent",
    "end_of_prefix",
]
