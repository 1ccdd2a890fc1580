"""The feature level of a cluster: a small number for the formats that all of its members understand.

A release supports all levels up to `SUPPORTED_LEVEL`. Members tell one another which they support; a cluster is at the
lowest level that all of its members support, learners too. The leader raises it by a command in the log, once it has
heard from every member, so that all replicas are at the new level from the same index on.

| level | since | brings |
|-------|-------|--------|
| 0     | 0.1.0 | puts and deletes |
| 1     | 0.2.0 | the command that raises the level; users, roles and tokens |
| 2     | 0.3.0 | revisions, transactions, history, watches and leases |
| 3     | 0.4.0 | a compaction also removes the values that the compacted revision replaced |
| 3     | 0.4.0 | a transaction that compares or keeps too much is refused |
| 3     | 0.4.0 | the command that raises the revision; `founder`, `claimed`, `committed_revision` in an identity |
| 3     | 0.4.0 | a change of users never shortens a token |
| 3     | 0.4.0 | the command that marks the time of a revision, and the records of the timeline |
| 3     | 0.4.0 | a compare of the number of keys in a range |
| 3     | 0.4.0 | a compare of the last change of a key, which may be its deletion |
| 3     | 0.4.0 | a password hash may be bcrypt, as in etcd |
| 3     | 0.4.0 | `name`, `client_urls` and `moved_from` in the record of a member |

Rules for whoever adds to what nodes write for one another, be it in the log, the state, a snapshot or a message:

- A change that an older release would misread, or stop at, belongs to a new level, and is written only at that level: a
  new kind of command, another field in a record of the membership. The level, its release and its contents go into the
  table.
- A change that an older release ignores without harm, as a new field of a protobuf message, needs no level.
- A level never falls, and what a level means never changes. A node that supports less than the cluster's level does not
  start, is not let in, and is not listened to.
- Each format has a version beside its code: `PROTOCOL_VERSION` of messages between nodes, `BATCH_VERSION` of commands,
  `CONF_CHANGE_VERSION`, `MEMBERS_VERSION`, `SESSION_VERSION`, `USERS_VERSION`, `ROLLING_HASH_VERSION`, and
  `FORMAT_VERSION` of the state, of snapshots, of data directories with their log, and of backups. A node that meets an
  unknown version stops or refuses, and keeps its data. Only unknown membership changes are ignored, as all members of
  that release do, and unknown rolling hashes are not compared.
- `tests/data/` has a sample of each format on disk. The tests open all of them.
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
"""A transaction that compares or keeps too much is refused."""

LEVEL_OF_NEW_HISTORIES: Final = 3
"""The command that raises the revision, in a restore or a recovery."""

LEVEL_OF_RENEWALS: Final = 3
"""A change of users never shortens a token."""

LEVEL_OF_TIMELINE: Final = 3
"""The command that marks the time of a revision."""

LEVEL_OF_COUNTS: Final = 3
"""A compare of the number of keys in a range."""

LEVEL_OF_ROUNDS: Final = 3
"""Rounds change no format. The level tells clients that all members serve them."""

LEVEL_OF_UNDO: Final = 3
"""A compare of the last change of a key, which may be its deletion."""

LEVEL_OF_BCRYPT: Final = 3
"""A password hash may be bcrypt, as in etcd."""

LEVEL_OF_NAMES: Final = 3
"""`name`, `client_urls` and `moved_from` in the record of a member."""

SUPPORTED_LEVEL: Final = 3
"""The highest level that this release knows: what it stores, every later release reads."""

_SINCE: Final = {0: "0.1.0", 1: "0.2.0", 2: "0.3.0", 3: "0.4.0"}
"""The first release that supports a level."""


class Release(NamedTuple):
    """The release of a node, as the node reports it. The default is that of level 0, which reports nothing."""

    level: int = 0
    """The highest feature level that it supports."""
    version: str = ""

    def __str__(self) -> str:
        return f"release {self.version}" if self.version else "an older release"


FIRST_RELEASE: Final = Release()
"""The release of a node of level 0."""

OWN_RELEASE: Final = Release(SUPPORTED_LEVEL, __version__)
"""Of this program."""


def since(level: int) -> str:
    """The first release that supports `level`, for messages to users."""
    return f"release {_SINCE[level]} or later" if level in _SINCE else "a later release"


def ensure_supported(level: int, where: str) -> None:
    """Raises `ReleaseTooOld` if this release does not know a feature level that was found in `where`."""
    if level > SUPPORTED_LEVEL:
        raise ReleaseTooOld(
            f"{where} has feature level {level}, but this release supports levels up to {SUPPORTED_LEVEL}: upgrade "
            "this node to the other members' release, which meteora status shows; its data is kept"
        )
