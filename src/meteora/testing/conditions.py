"""The settings and disasters of a run, chosen from its seed, because many bugs need a combination of features.

These conditions have their own checks:

- Auth: a token in use works on every node, and an unused token expires. Read-only and write-only users are denied other
  access. A new member serves no unauthenticated read.
- A quota or a small disk: a full store rejects puts, and frees space soon after a delete or a lease revocation.
- A short history: watches never skip events silently, and the mirror catches up.
- `restore` or `recover`, which may crash: the keys match the backup or the log, revisions and fencing tokens increase,
  and the application switches to the new cluster.
- A voter loses its disk and bootstraps a second cluster: it stops when its former peers connect, and stays down. The
  application writes nothing to it.
"""

from dataclasses import dataclass
from enum import Enum
from random import Random
from typing import Self


class Disaster(Enum):
    """The ways in which a new cluster replaces a lost one."""

    RESTORE = "restore"
    RECOVER = "recover"


@dataclass(frozen=True, slots=True, kw_only=True)
class Conditions:
    """The conditions of a run with etcd API clients. The defaults mean no auth, space limit or disaster."""

    token_seconds: float = 0.0
    """Token TTL in seconds; 0: auth stays disabled."""
    quota_bytes: int = 0
    """The value of `NodeConfig.quota_bytes` for all nodes."""
    disk_bytes: int = 0
    """The state size in bytes at which a disk is low on space; 0 means unlimited."""
    history_seconds: float = 0.0
    """Seconds of history that the leader keeps; 0: the default."""
    value_bytes: int = 100
    """Size of the application's large values, in bytes."""
    disasters: tuple[Disaster, ...] = ()
    bootstraps_again: bool = False
    """Whether a voter loses its disk and bootstraps a second cluster, if the cluster can spare a voter."""

    @property
    def space_bytes(self) -> int:
        """The run's space limit in bytes, from the quota or the small disk; 0 if it has neither."""
        return self.quota_bytes or self.disk_bytes

    @classmethod
    def draw(cls, random: Random) -> Self:
        """Choose random conditions. A run never has both a quota and a small disk."""
        space_bytes = random.choice([150_000, 400_000])
        quota_bytes, disk_bytes = random.choice([(0, 0), (0, 0), (0, 0), *2 * [(space_bytes, 0)], (0, space_bytes)])
        return cls(
            token_seconds=random.choice([0.0, 0.0, 0.0, 2.0, 4.0]),
            quota_bytes=quota_bytes,
            disk_bytes=disk_bytes,
            history_seconds=random.choice([0.0, 0.0, 1.0, 5.0]),
            value_bytes=random.choice([900, 5_000, 30_000, 200_000]),
            disasters=tuple(random.choices(list(Disaster), k=random.choice([0, 0, 0, 1, 2]))),
            bootstraps_again=random.random() < 0.3,
        )
