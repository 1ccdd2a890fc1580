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
"""Earlier formats have the log in a database (`meteora.storage.legacy.log_migration`)."""

FIRST_FORMAT: Final = 1
FORMAT_WITH_LEVELS: Final = 2
"""Releases that know no feature level refuse this format, and say why."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Identity:
    """Whose state a data directory holds."""

    node_id: int
    """0 until a cluster has chosen it."""
    instance_id: int
    """Drawn once for this state; tells a node that joins again from another with the same id. Never 0."""
    cluster_id: int = 0
    """0 while the node has not joined one."""
    removed: bool = False
    """The node was removed from its cluster: it must not take part with this state again."""
    recovering: bool = False
    """The node is being made a cluster of its own, `cluster_id`, and that is not done yet: it must not take part."""
    diverged: str = ""
    """How its state was found to differ from that of the others: it must not take part. Empty if it was not."""
    peers: tuple[str, ...] = ()
    """Of a removed node: the Raft addresses of the members that it knew last, any of which can let it in anew.
    Of a cluster's only member: the addresses at which a start has found another cluster."""
    level: int = 0
    """The feature level that its cluster had at least, so that an older release is told so before it opens anything."""
    founder: bool = False
    """The node founded its cluster from an empty directory. Since feature level 3."""
    claimed: str = ""
    """The error with which a peer's call has shown that the member is another directory: this one is an old copy, or
    has founded a second cluster. It must not start. Since feature level 3."""
    committed_revision: int = 0
    """While `recovering`: the last revision that was known to be committed before. Since feature level 3."""


_UNKNOWN: Final = Identity(node_id=0, instance_id=0)
"""Stands for an identity that is damaged or gone."""


def read_identity(path: Path) -> Identity | None:
    """Whose state is in the directory at `path`; None if nobody's. Changes nothing. Raises `DataDirectoryError`."""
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
    """Return the identity in `path`. A damaged or missing one has the ids 0. Raises `DataDirectoryError`."""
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
    """The identity in a file. Raises `ValueError` and its like if there is none."""
    fields: dict[str, Any] = json.loads(content)
    if fields.pop("checksum") != checksum_of(fields):
        raise ValueError("its checksum does not match")
    version = fields.pop("format_version")
    if version > FORMAT_VERSION:
        raise DataDirectoryError(
            f"data directory {path} has format {version}, and this release knows formats up to {FORMAT_VERSION}: start "
            "it with the newer release that wrote it"
        )
    ensure_supported(fields.get("level", 0), f"data directory {path}")
    return Identity(**{**fields, "peers": tuple(fields.get("peers", ()))})


def checksum_of(fields: dict[str, Any]) -> str:
    """Return the checksum of the other fields of a JSON file."""
    return f"{crc32(json.dumps(fields, sort_keys=True).encode()):08x}"
