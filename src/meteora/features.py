"""The cluster feature level: a version number for the formats that all members understand.

A release supports all levels up to `SUPPORTED_LEVEL`, and members report that level to each other. A cluster moves to
the highest level that all members support, including learners. The leader waits until every member is active and has
reported. It raises the level with a log command, so that all replicas switch at the same index.

| level | since | adds |
|-------|-------|--------|
| 0     | 0.1.0 | puts and deletes |
| 1     | 0.2.0 | the command that raises the level; users, roles and tokens |
| 2     | 0.3.0 | revisions, transactions, history, watches and leases |
| 3     | 0.4.0 | a compaction also removes the values that the compacted revision replaced |
| 3     | 0.4.0 | limits on how much data a transaction compares or retains |
| 3     | 0.4.0 | the command that raises the revision; `founder`, `claimed`, `committed_revision` in an identity |
| 3     | 0.4.0 | replicas ignore a token renewal whose expiry time is earlier than the stored one |
| 3     | 0.4.0 | the command that timestamps a revision, and timeline records |
| 3     | 0.4.0 | compares on the number of keys in a range |
| 3     | 0.4.0 | compares on a key's last change, including its deletion |
| 3     | 0.4.0 | bcrypt password hashes, as in etcd |
| 3     | 0.4.0 | `name`, `client_urls` and `moved_from` in member records |

Rules for changing the format of the log, the state, snapshots or peer messages:

- A change that an older release would misread or fail on needs a new level, and is written only from that level on.
  Examples are a new command kind and a new field in a membership record. Add the level, its release and its contents to
  the table.
- A change that an older release safely ignores, such as a new protobuf field, needs no level.
- The level never decreases, and a level's meaning never changes. A node that does not support the cluster's level can't
  join or open data at that level, and peers at that level reject its messages.
- Format version constants are next to their code, such as `PROTOCOL_VERSION` for peer messages, `BATCH_VERSION` for
  commands, `CONF_CHANGE_VERSION`, `MEMBERS_VERSION`, `SESSION_VERSION`, `USERS_VERSION`, `ROLLING_HASH_VERSION`, and
  `FORMAT_VERSION` for the state, snapshots, data directories with their log, and backups. On an unknown version, a node
  stops or rejects the input, and keeps its data. Exceptions include these: all members of a release ignore membership
  changes unknown to it, and unknown rolling hashes are not compared.
- `tests/data/` holds samples of on-disk formats for the tests. Add a sample for each new format.
"""

from typing import Final, NamedTuple

from meteora import __version__
from meteora.errors import ReleaseTooOld

LEVEL_OF_USERS: Final = 1
"""Users, roles and tokens."""

LEVEL_OF_REVISIONS: Final = 2
"""Revisions, transactions, history, watches and leases."""

LEVEL_OF_FULL_COMPACTION: Final = 3
"""A compaction also removes the values that the compacted revision replaced."""

LEVEL_OF_BOUNDED_TRANSACTIONS: Final = 3
"""Limits on how much data a transaction compares or retains."""

LEVEL_OF_NEW_HISTORIES: Final = 3
"""The command that raises the revision, for example in a restore or a recovery."""

LEVEL_OF_RENEWALS: Final = 3
"""Replicas ignore a token renewal whose expiry time is earlier than the stored one."""

LEVEL_OF_TIMELINE: Final = 3
"""The command that timestamps a revision."""

LEVEL_OF_COUNTS: Final = 3
"""Compares on the number of keys in a range."""

LEVEL_OF_ROUNDS: Final = 3
"""Group commit for shared state (`meteora.client.recipes.shared_rounds`). It needs no format change, but clients use
the level to detect that all members support it.
"""

LEVEL_OF_UNDO: Final = 3
"""Compares on a key's last change, including its deletion."""

LEVEL_OF_BCRYPT: Final = 3
"""bcrypt password hashes, as in etcd."""

LEVEL_OF_NAMES: Final = 3
"""`name`, `client_urls` and `moved_from` in member records."""

SUPPORTED_LEVEL: Final = 3
"""The highest level that this release supports."""

_SINCE: Final = {0: "0.1.0", 1: "0.2.0", 2: "0.3.0", 3: "0.4.0"}
"""The first release that supports a level."""


class Release(NamedTuple):
    """A node's self-reported release. The defaults describe a level 0 node, which does not report one."""

    level: int = 0
    """The highest feature level that the release supports."""
    version: str = ""

    def __str__(self) -> str:
        return f"release {self.version}" if self.version else "an older release"


FIRST_RELEASE: Final = Release()
"""The release of a level 0 node."""

OWN_RELEASE: Final = Release(SUPPORTED_LEVEL, __version__)


def since(level: int) -> str:
    """Describe the releases that support `level`, for use in messages."""
    return f"release {_SINCE[level]} or later" if level in _SINCE else "a later release"


def ensure_supported(level: int, where: str) -> None:
    """Raise `ReleaseTooOld` if this release does not support the feature level found in `where`."""
    if level > SUPPORTED_LEVEL:
        raise ReleaseTooOld(
            f"{where} has feature level {level}, but this release supports levels up to {SUPPORTED_LEVEL}: upgrade "
            "this node to the other members' release, which meteora status shows; its data is kept"
        )
