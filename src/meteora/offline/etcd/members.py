"""The membership of an etcd cluster, as recorded in one member's files.

Since 3.6, etcd loads the membership from the `members` bucket. Earlier releases load it from the v2 store in the newest
member/snap/*.snap file, and replay the changes in the log. Their bucket is unreliable: a restore by 3.4 leaves the old
members in it, and 3.5.1 to 3.5.19 store neither promotions nor URL updates there.
"""

import json
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from google.protobuf.message import DecodeError

from meteora.errors import BackupDamaged
from meteora.offline.etcd.bolt import Bolt
from meteora.offline.etcd.log import crc32c
from meteora.pb.etcd.log_pb2 import MemberChange, Snapshot, SnapshotFile


class EtcdMember(NamedTuple):
    """One member."""

    name: str
    peer_urls: tuple[str, ...]
    is_learner: bool


class EtcdMembers:
    """The membership at log index `index`, plus any changes applied since. Methods can raise `BackupDamaged`."""

    def __init__(self, index: int, by_id: dict[int, EtcdMember], removed: Collection[int] = ()) -> None:
        self.index = index
        self.by_id = by_id
        self._removed = set(removed)

    @classmethod
    def of_database(cls, bolt: Bolt, applied_index: int) -> "EtcdMembers":
        """Load the membership from the `members` bucket."""
        with _reading("the members bucket"):
            by_id = {_id(item.key): _member(json.loads(item.value)) for item in bolt.bucket(b"members") or ()}
            return cls(applied_index, by_id, [_id(item.key) for item in bolt.bucket(b"members_removed") or ()])

    @classmethod
    def of_snapshots(cls, directory: Path) -> "EtcdMembers":
        """Load the membership from the newest snapshot file, or return an empty one at index 0. Can raise `OSError`."""
        path = max(directory.glob("*.snap"), default=None)
        if path is None:
            return cls(0, {})
        with _reading(str(path)):
            file = SnapshotFile.FromString(path.read_bytes())
            if crc32c(file.data) != file.crc or not file.data:
                raise ValueError("its checksum does not match")
            snapshot = Snapshot.FromString(file.data)
            root = json.loads(snapshot.store)["Root"]
            by_id = {}
            for name, node in _children(root, "0", "members").items():
                fields = [json.loads(each["Value"]) for each in _children(node).values()]
                by_id[_id(name)] = _member({key: value for each in fields for key, value in each.items()})
            return cls(snapshot.place.index, by_id, list(map(_id, _children(root, "0", "removed_members"))))

    def apply(self, change: MemberChange) -> None:
        """Apply a committed change, unless etcd would reject it for its member id or peer URLs."""
        member_id, known = change.member_id, self.by_id.get(change.member_id)
        if not member_id or member_id in self._removed:
            return
        if change.type == MemberChange.REMOVE:
            if self.by_id.pop(member_id, None):
                self._removed.add(member_id)
            return
        with _reading("a membership change"):
            fields = json.loads(change.context)
            is_promotion = fields.get("isPromote")
            member = None if is_promotion else _member(fields)
        if member is None:
            if known:
                self.by_id[member_id] = known._replace(is_learner=False)
        elif not any(set(each.peer_urls) & set(member.peer_urls) for each in self.by_id.values() if each is not known):
            if change.type != MemberChange.UPDATE:
                self.by_id.setdefault(member_id, member)
            elif known:
                self.by_id[member_id] = known._replace(peer_urls=member.peer_urls)


@contextmanager
def _reading(what: str) -> Iterator[None]:
    try:
        yield
    except (DecodeError, ValueError, TypeError, LookupError, AttributeError, RecursionError) as error:
        raise BackupDamaged(f"{what} can't be read: {error!r}") from error


def _children(node: Any, *path: str) -> Any:
    """Return the nodes in a directory of the v2 store, by name."""
    children = node["Children"] or {}
    if not path:
        return children
    return _children(children[path[0]], *path[1:]) if path[0] in children else {}


def _id(text: str | bytes) -> int:
    member_id = int(text, 16)
    if not 0 < member_id < 2**64:
        raise ValueError(f"{text[:50]!r} is not a valid member id")
    return member_id


def _member(fields: Any) -> EtcdMember:
    name, urls = fields.get("name", ""), tuple(fields["peerURLs"])
    if not urls or not all(isinstance(each, str) and each.isprintable() for each in (name, *urls)):
        raise ValueError("a member has an invalid name or URL")
    return EtcdMember(name, urls, fields.get("isLearner") is True)
