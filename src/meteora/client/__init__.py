"""The clients of a Meteora cluster: an asyncio client, and a blocking client for threads.

Neither needs access to the Raft ports. `core` holds their shared logic, and `net` holds the connections. `aio`
implements the asyncio client's requests, and `_generated` holds blocking code generated from the asyncio code.
`recipes` implements watches, leases and locks for asyncio; the blocking client runs them in a background thread.
"""

from meteora.client._generated.client import Client
from meteora.client.async_client import AsyncClient
from meteora.client.backup import BackupPart
from meteora.client.cluster_status import ClusterStatus, MemberRole, MemberStatus, NodeProgress, NodeRoom
from meteora.client.core.moments import Time
from meteora.client.entries import Change, Condition, Delete, Entry, HasLeaseId, LeaseStatus, Put, Write, absent
from meteora.client.errors import Conflict, HistoryGone, LeaseLost, LockBusy, LockLost, NotSupported, UndoConflict
from meteora.client.inspection import Activity, LaggingWatch, Load, PrefixUsage, Usage
from meteora.client.past import PastChange, UndoAction, UndoPlan, UndoStep
from meteora.client.reading import SerializableRead
from meteora.client.recipes.announcement import AsyncAnnouncement
from meteora.client.recipes.blocking import Announcement, Changes
from meteora.client.recipes.blocking_lock import AcquiredLock, Lease, Lock
from meteora.client.recipes.blocking_mirror import Mirror, Shared
from meteora.client.recipes.handles import AsyncHandle
from meteora.client.recipes.job import AsyncJob, Job
from meteora.client.recipes.lease import AsyncLease
from meteora.client.recipes.lock import AsyncAcquiredLock, AsyncLock, Stop
from meteora.client.recipes.lock_handles import AsyncLockHandle, LockHandle
from meteora.client.recipes.mirror import AsyncMirror, State
from meteora.client.recipes.shared import AsyncShared
from meteora.client.recipes.shared_state import Snapshot
from meteora.client.recipes.watch import AsyncChanges
from meteora.client.tls import TlsConfig
from meteora.client.users import Access, Permission, UsersStatus, end_of_prefix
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
    "Access",
    "AcquiredLock",
    "Activity",
    "Announcement",
    "AsyncAcquiredLock",
    "AsyncAnnouncement",
    "AsyncChanges",
    "AsyncClient",
    "AsyncHandle",
    "AsyncJob",
    "AsyncLease",
    "AsyncLock",
    "AsyncLockHandle",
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
    "HasLeaseId",
    "HistoryGone",
    "InvalidRequest",
    "Job",
    "LaggingWatch",
    "Lease",
    "LeaseLost",
    "LeaseStatus",
    "Load",
    "Lock",
    "LockBusy",
    "LockHandle",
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
    "Snapshot",
    "State",
    "Stop",
    "Time",
    "TlsConfig",
    "Unauthenticated",
    "UndoAction",
    "UndoConflict",
    "UndoPlan",
    "UndoStep",
    "Usage",
    "UsersStatus",
    "Write",
    "absent",
    "end_of_prefix",
]
