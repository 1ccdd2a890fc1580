"""The file `identity`: which member a store belongs to, as JSON with a format version and a checksum."""

import json
from contextlib import suppress
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any, Final

from zlib_ng.zlib_ng import crc32

from meteora.errors import DataDirectoryError, DirectoryDamaged
from meteora.features import ensure_supported
from meteora.storage.directory_lock import unusable

FORMAT_VERSION: Final = 3
"""The current directory format. Earlier formats keep the log in RocksDB (`meteora.storage.legacy.log_migration`)."""

FIRST_FORMAT: Final = 1
FORMAT_WITH_LEVELS: Final = 2
"""The format that added feature levels. Releases that predate it reject it with a clear error."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Identity:
    """The identity of the node that owns a data directory."""

    node_id: int
    """The node id, or 0 until a cluster assigns one."""
    instance_id: int
    """A random id for this state, or 0 if unknown. It distinguishes instances that have the same node id."""
    cluster_id: int = 0
    """The cluster id, or 0 until the node joins a cluster."""
    removed: bool = False
    """Whether the node was removed from its cluster. If so, it must never participate with this state again."""
    recovering: bool = False
    """Whether recovery into the new cluster `cluster_id` is unfinished. If so, the node must not participate."""
    diverged: str = ""
    """How the state diverged from the other replicas, or empty if it hasn't. A diverged node must not participate."""
    peers: tuple[str, ...] = ()
    """Raft addresses. For a removed node, the last known members, any of which can readmit it. For a cluster's only
    member, the addresses at which it discovered another cluster at startup.
    """
    level: int = 0
    """A lower bound on the cluster's feature level, so that an older release fails before it opens any data."""
    founder: bool = False
    """Whether the node bootstrapped its cluster from an empty directory. Since feature level 3."""
    claimed: str = ""
    """The error recorded when a peer's request showed that this member has a different data directory. This directory
    is then a stale copy or has bootstrapped a second cluster, and the node must not start. Since feature level 3.
    """
    committed_revision: int = 0
    """The last revision known to be committed before recovery. Set only while `recovering`. Since feature level 3."""


_UNKNOWN: Final = Identity(node_id=0, instance_id=0)
"""Placeholder for a corrupt or missing identity."""


def read_identity(path: Path) -> Identity | None:
    """Return the identity in the directory `path`, or None if it has none. Read-only. Raises `DataDirectoryError`."""
    try:
        content = (path / "identity").read_bytes()
    except FileNotFoundError:
        return None
    except OSError as error:
        raise unusable(path, error) from error
    try:
        return _decode(path, content)
    except (ValueError, TypeError, KeyError, AttributeError) as error:
        raise DirectoryDamaged(
            f"data directory {path}: the identity file is corrupt ({error!r}): restore it from a copy, or remove this "
            "node from the cluster and let it rejoin with an empty directory"
        ) from error


def identity_or_unknown(path: Path) -> Identity:
    """Return the identity in `path`, with ids of 0 if it is corrupt or missing. Raises `DataDirectoryError`."""
    with suppress(DirectoryDamaged):
        return read_identity(path) or _UNKNOWN
    return _UNKNOWN


def encode_identity(identity: Identity, version: int) -> bytes:
    """Return the content of the file, in the given format."""
    fields = {"format_version": version, **asdict(identity)}
    if version == FIRST_FORMAT:
        del fields["level"]
    # Earlier releases reject unknown fields, and must be able to start a member whose cluster is still at their level.
    if not (identity.founder or identity.claimed) or version < FORMAT_VERSION:
        del fields["founder"], fields["claimed"]
    if not identity.committed_revision:
        del fields["committed_revision"]
    return json.dumps({**fields, "checksum": checksum_of(fields)}, indent=2).encode() + b"\n"


def _decode(path: Path, content: bytes) -> Identity:
    """Decode an identity file. Raises `ValueError` or a similar error if it is malformed."""
    fields: dict[str, Any] = json.loads(content)
    if fields.pop("checksum") != checksum_of(fields):
        raise ValueError("its checksum does not match")
    version = fields.pop("format_version")
    if version > FORMAT_VERSION:
        raise DataDirectoryError(
            f"data directory {path} has format {version}, but this release supports formats up to {FORMAT_VERSION}: "
            "start it with the newer release that wrote it"
        )
    ensure_supported(fields.get("level", 0), f"data directory {path}")
    return Identity(**{**fields, "peers": tuple(fields.get("peers", ()))})


def checksum_of(fields: dict[str, Any]) -> str:
    """Return the checksum of the other fields of a JSON file."""
    return f"{crc32(json.dumps(fields, sort_keys=True).encode()):08x}"
