"""The settings and the disasters of a run, drawn from its seed: many bugs show only where two features meet.

Each condition has its checks:

- Auth: a used token works on every node, and an unused one ends. A user who may only read, or only write, is denied the
  rest. A new member answers no read without a login.
- A quota or a small disk: a full store refuses puts, and has space soon after a delete or the end of a lease.
- A short history: watches miss nothing silently, and the mirror catches up.
- `restore` or `recover`, which may crash: the keys are those of the backup or the log, revisions and fences rise, and
  the application follows.
- A voter loses its disk and founds a cluster: it stops when the others call it, and stays down. The application writes
  nothing to it.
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
    """The conditions of a run with clients of etcd's API. The defaults are those of a good day."""

    token_seconds: float = 0.0
    """Seconds that a token is valid; 0: auth stays disabled."""
    quota_bytes: int = 0
    """Quota of each node; 0: none."""
    disk_bytes: int = 0
    """Bytes of state at which a disk is low on space; 0: never."""
    history_seconds: float = 0.0
    """Seconds of history that the leader keeps; 0: the default."""
    value_bytes: int = 100
    """Length of the application's values."""
    disasters: tuple[Disaster, ...] = ()
    founds_anew: bool = False
    """Whether a voter loses its disk at the end, and starts with the command of a first node."""

    @property
    def space_bytes(self) -> int:
        """Bytes of state at which the cluster refuses puts; 0: it never does."""
        return self.quota_bytes or self.disk_bytes

    @classmethod
    def draw(cls, random: Random) -> Self:
        """Draw each condition apart from the others, so that all combinations occur."""
        space_bytes = random.choice([150_000, 400_000])
        quota_bytes, disk_bytes = random.choice([(0, 0), (0, 0), (0, 0), *2 * [(space_bytes, 0)], (0, space_bytes)])
        return cls(
            token_seconds=random.choice([0.0, 0.0, 0.0, 2.0, 4.0]),
            quota_bytes=quota_bytes,
            disk_bytes=disk_bytes,
            history_seconds=random.choice([0.0, 0.0, 1.0, 5.0]),
            value_bytes=random.choice([900, 5_000, 30_000, 200_000]),
            disasters=tuple(random.choices(list(Disaster), k=random.choice([0, 0, 0, 1, 2]))),
            founds_anew=random.random() < 0.3,
        )
