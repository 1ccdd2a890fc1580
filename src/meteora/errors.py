"""Meteora's exception hierarchy.

    MeteoraError
    ├── ConfigurationError      an option or an input is invalid
    ├── StartupError            the node can't start
    │   ├── AddressInUse        the listen address can't be bound
    │   ├── DataDirectoryError  the data directory is unusable, for example not writable or in use
    │   │   ├── DirectoryDamaged  untrustworthy, for example incomplete or outdated
    │   │   └── DirectoryMoved    the path now points elsewhere: the node stops
    │   └── JoinRefused         this node can't join; the message says why
    ├── InternalError           an unexpected failure: the node stops
    ├── StorageError            a disk or data failure: a node normally stops
    │   ├── DiskFailure         an I/O error
    │   ├── DiskFull            not enough space
    │   └── Corruption          a checksum mismatch or malformed data
    ├── ReleaseTooOld           the cluster uses features of a later release: the node stops and keeps its data
    ├── StateDiverged           this node's state does not match its cluster's: the node stops using it
    ├── ClaimedByOtherCluster   a member lost its data and bootstrapped a second cluster: it stops and keeps its data
    ├── SnapshotDamaged         a snapshot is unusable; the node's state is unchanged
    ├── BackupDamaged           a backup or etcd's data is unusable; nothing was restored
    ├── ArchiveError            an archive is unusable
    │   ├── ArchiveUnavailable  the directory or bucket is inaccessible; a retry may succeed
    │   ├── ArchiveDamaged      a file or a revision is missing or corrupt; the message names it
    │   └── ArchiveRefused      unsuitable for the request, such as a time that it does not cover
    └── RequestError            a request failed
        ├── InvalidRequest      the request is invalid or exceeds a limit: not applied
        │   └── TooCostly       the request exceeds a resource limit
        ├── Overloaded          a queue is full or a limit was reached: not applied
        ├── NoRoom              too little space for the write: not applied, unless also an OutcomeUnknown
        ├── NotApplied          not served, for example for lack of a leader: definitely not applied
        │   └── NotRead         a disk read on this node timed out
        ├── OutcomeUnknown      a write's result is unavailable: it may or may not be applied
        │   └── NotReported     the write was applied, but its response exceeds a limit
        ├── HistoryGone         the required history is unavailable: not applied
        ├── Unauthenticated     no valid credentials: not applied, log in
        ├── PermissionDenied    the caller may not make this request: not applied
        ├── ChangeRefused       an operation, such as a membership change, was rejected or aborted
        └── ...                 errors that only clients raise, in `meteora.client.errors`

The Raft core has its own hierarchy in `meteora.raft.errors`, because it does not depend on the rest of Meteora.
"""

from meteora.directory_names import with_names


def lacking_module(name: str | None) -> str:
    """Return the error message for a missing module that nodes require."""
    needs = "Running a node or opening its data requires Linux and Python 3.11 to 3.14; the clients still work"
    return f"this Python lacks the module {name}. {needs}"


def printable(text: str) -> str:
    """Escape all unprintable characters, including newlines and terminal control characters."""
    if text.isprintable():
        return text
    return "".join(each if each.isprintable() else each.encode("unicode_escape").decode() for each in text)


class MeteoraError(Exception):
    """Base class of Meteora's user-facing errors."""


class _PathAwareError(MeteoraError):
    """An error whose message shows user-supplied paths instead of file descriptor paths."""

    def __init__(self, *arguments: object) -> None:
        super().__init__(*(with_names(each) if isinstance(each, str) else each for each in arguments))


class ConfigurationError(_PathAwareError):
    """An option, a combination of options, or an input can't be used."""


class StartupError(MeteoraError):
    """The node can't start. Some subclasses are also raised at runtime."""


class AddressInUse(StartupError):
    """The address to listen on can't be bound."""


class DataDirectoryError(StartupError, _PathAwareError):
    """The data directory can't be used by this node."""


class DirectoryDamaged(DataDirectoryError):
    """The data directory can't be trusted, for example because it is incomplete or outdated. Also raised at runtime."""


class DirectoryMoved(DataDirectoryError):
    """The data directory's path no longer points to the directory that this process has locked."""


class JoinRefused(StartupError):
    """This node can't join the cluster; the message says why."""


class StorageError(_PathAwareError):
    """A disk operation failed, or stored data can't be trusted. A node normally stops."""


class DiskFailure(StorageError):
    """A file operation failed, such as a read, write or fsync."""


class DiskFull(StorageError):
    """The device does not have enough free space."""


class Corruption(StorageError):
    """Stored bytes fail their checksum, or are malformed."""


MAJORITY_ADVICE = (
    "If a majority of the voters can't be restarted with their data, stop all members, compare their last log "
    "entries, and recover only the most up-to-date member: see `meteora recover --help`"
)
"""Advice for quorum loss, when there is no leader to replace a member."""

SALVAGE_ADVICE = "If this is the last copy, `meteora etcd-snapshot --salvage` can extract the state if it is intact"
"""Advice for an unusable data directory, for example one with a corrupt log or from a removed member."""


class ReleaseTooOld(_PathAwareError):
    """Stored or replicated data has a feature level that requires a later release. A node must stop."""


class StateDiverged(MeteoraError):
    """This node's state does not match its cluster's. The node must stop using that state."""


class ClaimedByOtherCluster(MeteoraError):
    """This node has bootstrapped a cluster at the address of another cluster's member. The process must stop."""


class SnapshotDamaged(_PathAwareError):
    """A snapshot can't be sent, received or loaded. The node's state is unchanged."""


class BackupDamaged(_PathAwareError):
    """A backup or etcd's data is unusable, for example because a file is truncated. Nothing was restored."""


class ArchiveError(_PathAwareError):
    """An archive can't be used."""


class ArchiveUnavailable(ArchiveError):
    """The archive's directory or bucket is inaccessible. A retry may succeed."""


class ArchiveDamaged(ArchiveError):
    """An archive file is missing or corrupt, or the archive has a gap."""


class ArchiveRefused(ArchiveError):
    """The archive is unsuitable for the request, for example because it does not cover the point in time."""


class InternalError(_PathAwareError):
    """An unexpected failure, such as a broken invariant. The process must stop, so that replicas don't diverge."""


class RequestError(MeteoraError):
    """A request failed."""

    def __str__(self) -> str:
        # Messages can contain keys, which are untrusted client input.
        return printable(super().__str__())


class InvalidRequest(RequestError):
    """The request is invalid or exceeds a limit; the message says why."""


class TooCostly(InvalidRequest):
    """The request exceeds a resource limit, such as one on work or memory; the message names the limit."""


class Overloaded(RequestError):
    """A queue is full or a concurrency or rate limit was reached. The request had no effect; retry later."""


NO_ROOM = "no room for more"
"""Prefix of a node's `NoRoom` messages. Clients match on it, because other errors have the same status code."""


class NoRoom(RequestError):
    """A space alarm is active, or a delete's history would need too much disk space.

    The request had no effect, unless the error is also an `OutcomeUnknown`.
    """


class NotApplied(RequestError):
    """The request was not served, for example for lack of a leader. It had no effect, so a retry is safe."""


class NotRead(NotApplied):
    """A disk read on this node did not complete within the deadline."""


class OutcomeUnknown(RequestError):
    """A write's result is unavailable, for example after a timeout. It may have been applied, or may still be."""


class NotReported(OutcomeUnknown):
    """A write was applied, but its response exceeds a limit; the message names it."""


HISTORY_ADVICE = (
    "History is compacted by the nodes' --history setting, the quota, or a client's Compact call. `meteora export "
    "--from-backup` reads older keys from a backup, and --from-archive from an archive"
)
"""Advice for errors about compacted history."""


class HistoryGone(RequestError):
    """The requested history is unavailable, for example because it was compacted or the cluster was replaced."""


class Unauthenticated(RequestError):
    """The request has no valid credentials, for example because of a wrong password or an expired token."""


class PermissionDenied(RequestError):
    """The caller is not permitted to make this request."""


class ChangeRefused(RequestError):
    """An operation, such as a membership change or a migration, was rejected or aborted; the message says why."""
