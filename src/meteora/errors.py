"""Every error that Meteora raises on purpose, in one tree.

    MeteoraError
    ├── ConfigurationError      an option is wrong; the message names it
    ├── StartupError            the node can't start; no data was changed
    │   ├── AddressInUse        another process listens there
    │   ├── DataDirectoryError  not writable, in use, foreign, newer, or of a removed node
    │   │   ├── DirectoryDamaged  incomplete, or older than what its member has acknowledged
    │   │   └── DirectoryMoved    its path leads elsewhere now: the node stops
    │   └── JoinRefused         the cluster rejects this node; the message says why
    ├── InternalError           a bug: an invariant is broken; the node stops
    ├── StorageError            the disk, or its data
    │   ├── DiskFailure         an I/O error: the node stops, its data stays
    │   ├── DiskFull            no space: likewise
    │   └── Corruption          a checksum does not match, or data are malformed: likewise
    ├── ReleaseTooOld           the cluster uses features of a later release: the node stops, its data stays
    ├── StateDiverged           this node's state differs from the others' at the same index: the node stops
    ├── ClaimedByOtherCluster   a member lost its data and founded a second cluster: the node stops, its data stays
    ├── SnapshotDamaged         a received snapshot can't be used; nothing was changed, request another
    ├── BackupDamaged           a backup file can't be used; nothing was restored
    ├── ArchiveError            an archive can't be used; nothing was restored
    │   ├── ArchiveUnavailable  its directory or bucket fails; it may work later
    │   ├── ArchiveDamaged      a file or a revision is missing or damaged; the message names it
    │   └── ArchiveRefused      it is another cluster's or a later release's, or lacks the moment
    └── RequestError            one request failed; the message has its outcome
        ├── InvalidRequest      a limit is exceeded: nothing was done
        │   └── TooCostly       the request needs more work or memory than one request may take
        ├── Overloaded          a bounded queue is full: nothing was done
        ├── NoRoom              a member lacks disk space: nothing was done, free some
        ├── NotApplied          no leader accepted it in time: certainly nothing was done
        │   └── NotRead         this node's disk did not answer a read in time
        ├── OutcomeUnknown      a forwarded write got no answer: it may or may not be applied
        │   └── NotReported     the write was applied, but its response exceeds a limit
        ├── HistoryGone         the request needs a revision that was compacted: nothing was done
        ├── Unauthenticated     no valid login: nothing was done, log in
        ├── PermissionDenied    no role of the user permits it: nothing was done
        ├── ChangeRefused       a change, such as of members or the leader, is impossible now, with the reason
        └── ...                 errors that only clients raise, in `meteora.client.errors`

The core has its own small tree in `meteora.raft.errors`, because it imports nothing. Messages are for users: the
cause, then the remedy.
"""

from meteora.directory_names import with_names


def lacking_module(name: str | None) -> str:
    """Return the message for a Python that can't run a node."""
    needs = "Running a node or opening its data requires Linux and Python 3.11 to 3.14; the clients still work"
    return f"this Python lacks the module {name}. {needs}"


def printable(text: str) -> str:
    """Return the text with all unprintable characters escaped, among them line ends and terminal controls."""
    if text.isprintable():
        return text
    return "".join(each if each.isprintable() else each.encode("unicode_escape").decode() for each in text)


class MeteoraError(Exception):
    """Base of all errors of Meteora outside the core."""


class _AboutFiles(MeteoraError):
    """An error whose message names files, by the paths that the user knows."""

    def __init__(self, *arguments: object) -> None:
        super().__init__(*(with_names(each) if isinstance(each, str) else each for each in arguments))


class ConfigurationError(_AboutFiles):
    """An option, or a combination of options, that can't be used."""


class StartupError(MeteoraError):
    """The node can't start. No data was changed."""


class AddressInUse(StartupError):
    """The address to listen on can't be bound."""


class DataDirectoryError(StartupError, _AboutFiles):
    """The data directory can't be used by this node."""


class DirectoryDamaged(DataDirectoryError):
    """The data directory lacks a part of what its member has promised. A running node may find that out, too."""


class DirectoryMoved(DataDirectoryError):
    """The path of the data directory no longer leads to the directory that this process has locked."""


class JoinRefused(StartupError):
    """The cluster rejects this node for good: another attempt won't help."""


class StorageError(_AboutFiles):
    """The disk, or its data, can't be trusted. The process must stop."""


class DiskFailure(StorageError):
    """Reading, writing or syncing failed. A failed fsync is never repeated: the page cache may be wrong after it."""


class DiskFull(StorageError):
    """No space left on the device."""


class Corruption(StorageError):
    """Stored bytes fail their checksum, or are malformed."""


MAJORITY_ADVICE = (
    "If a majority of the voters can't be restarted with their data, stop all members, compare their last log "
    "entries, and recover only the most up-to-date member: see `meteora recover --help`"
)
"""The way out where no leader can replace a member."""

SALVAGE_ADVICE = "If this is the last copy, `meteora etcd-snapshot --salvage` can extract the state if it is intact"
"""The way out for a damaged log, an inconsistent copy, or a removed member."""


class ReleaseTooOld(_AboutFiles):
    """Data on this disk, or in the cluster's log, are of a later release than this one. The process must stop."""


class StateDiverged(MeteoraError):
    """The state of this node differs from the other members', after the same log. The process must stop."""


class ClaimedByOtherCluster(MeteoraError):
    """This node has founded a cluster at the address of another cluster's member. The process must stop."""


class SnapshotDamaged(_AboutFiles):
    """A snapshot from another node can't be used. Nothing was changed, and the node can request another one."""


class BackupDamaged(_AboutFiles):
    """A file is not a backup, or not a complete one. Nothing was restored."""


class ArchiveError(_AboutFiles):
    """An archive can't be used. Nothing was restored."""


class ArchiveUnavailable(ArchiveError):
    """The directory or the bucket of an archive fails. Another attempt may succeed."""


class ArchiveDamaged(ArchiveError):
    """A file of an archive is missing or damaged, or the archive has a gap."""


class ArchiveRefused(ArchiveError):
    """An archive is of another cluster or a later release, or does not cover a moment."""


class InternalError(_AboutFiles):
    """An invariant is broken. The process must stop, so that replicas don't diverge."""


class RequestError(MeteoraError):
    """One request failed."""

    def __str__(self) -> str:
        # Messages name keys, which any client may have written.
        return printable(super().__str__())


class InvalidRequest(RequestError):
    """The request exceeds a limit; the message names it."""


class TooCostly(InvalidRequest):
    """The request needs more work or memory than one request may take; the message names the limit."""


class Overloaded(RequestError):
    """A queue is full. Nothing was done; try again later."""


NO_ROOM = "no room for more"
"""Beginning of the message of `NoRoom`. Clients recognise the error by it, because other errors have the same status
code."""


class NoRoom(RequestError):
    """A member is at its quota, or its disk is nearly full: puts are rejected until there is space. Nothing is done."""


class NotApplied(RequestError):
    """No leader accepted the request within the deadline. Nothing was done; a retry is safe."""


class NotRead(NotApplied):
    """The disk of this node did not answer a read within the deadline."""


class OutcomeUnknown(RequestError):
    """A write got no answer in time. It may have been applied, or may still be."""


class NotReported(OutcomeUnknown):
    """A write was applied, but its response exceeds a limit; the message names it."""


HISTORY_ADVICE = (
    "History is compacted by the nodes' --history setting, the quota, or a client's Compact call. `meteora export "
    "--from-backup` reads older keys from a backup, and --from-archive from an archive"
)
"""End of the message of `HistoryGone`."""


class HistoryGone(RequestError):
    """The changes since a revision were compacted, so some are lost. Read the keys again."""


class Unauthenticated(RequestError):
    """The request has no valid login: none at all, a wrong name or password, or an expired token."""


class PermissionDenied(RequestError):
    """No role of the user permits the request; the message names the missing permission."""


class ChangeRefused(RequestError):
    """A change, such as of the members or the leader, is impossible now; the message says why."""
