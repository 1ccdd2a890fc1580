"""Data in a readable etcd database that blocks an in-place migration. Each blocker is a message with its fix."""

from collections.abc import Iterator

from meteora.config import MAX_KEY_BYTES
from meteora.offline.etcd.snapshot import KeyChange, Snapshot
from meteora.pb.etcd.rpc_pb2 import CORRUPT
from meteora.state.users import MAX_NAME_CHARACTERS


class Obstacles:
    """The migration blockers in one database. The caller must pass every key change to `take` before iterating."""

    def __init__(self, snapshot: Snapshot) -> None:
        self._snapshot = snapshot
        self._long_keys: set[bytes] = set()

    def take(self, change: KeyChange) -> None:
        """Process the next key change."""
        if len(key := change.pair.key) > MAX_KEY_BYTES:
            (self._long_keys.discard if change.is_deletion else self._long_keys.add)(key)

    def __iter__(self) -> Iterator[str]:
        """Yield each blocker. Raises `BackupDamaged`."""
        for alarm in self._snapshot.alarms():
            # The alarm identifies a member that differs from the leader, or no member. The leader may be the corrupt
            # one.
            if alarm.alarm == CORRUPT:
                yield (
                    f"etcd has a CORRUPT alarm for member {alarm.memberID:x}: replace the member whose data differs, "
                    "and run etcdctl alarm disarm"
                )
        yield from map(long_key_blocker, sorted(self._long_keys))
        for name, user in self._snapshot.users():
            if len(name) > MAX_NAME_CHARACTERS and user.password_hash:
                yield (
                    f"the user whose name begins with {name[:50]!r} could not log in, because names are limited to "
                    f"{MAX_NAME_CHARACTERS} characters: replace that user in etcd"
                )


def long_key_blocker(key: bytes) -> str:
    """Return the blocker message for an oversized key."""
    return (
        f"the key that begins with {key[:50]!r} has {len(key)} bytes, and a node accepts at most {MAX_KEY_BYTES}: "
        "delete it in etcd"
    )
