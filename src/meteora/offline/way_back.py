"""The commands for a rollback to etcd, which restore a snapshot on each member.

Rule: each snapshot gets a new cluster token. etcd derives its ids from the token and the peer URLs. With the old token,
it would accept a member that still has its data from before the in-place migration.
"""

import secrets
import shlex
from collections.abc import Iterator, Sequence

from meteora.node.cluster.members import Members
from meteora.offline.stopped_member import StoppedMember
from meteora.storage.etcd_flags import read_flags


def restore_steps(file: str, source: StoppedMember, given: Sequence[StoppedMember]) -> Iterator[str]:
    """Yield instructions with each voter's restore command. Members not in `given` use the paths of `source`."""
    members, flags, token = source.members, read_flags(source.root), _new_token()
    names, roots = _names_of_voters(members), {each.identity.node_id: each.root for each in given}
    scheme = "https" if flags and flags.has_peer_tls else "http"
    urls = {node_id: f"{scheme}://{members.by_id[node_id].raft_address}" for node_id in names}
    cluster = ",".join(f"{name}={urls[node_id]}" for node_id, name in names.items())
    yield (
        "Copy the same file to every member. On each member, move the old directories aside and run that member's "
        "command as the etcd user."
    )
    for node_id, name in names.items():
        root = roots.get(node_id, source.root)
        own = read_flags(root)
        paths = "" if node_id in roots else ", if its paths are the same as here"
        unknown = "" if own and flags else " (its flags are unknown: check --data-dir, --wal-dir and https)"
        yield f"On member {name}{paths}{unknown}:"
        directories = (own.data_directory, own.log_directory) if own else (str(root.absolute()), "")
        yield _command(file, name, *directories, url=urls[node_id], cluster=cluster, token=token)
    for node_id in sorted(members.by_id.keys() - names.keys()):
        yield f"Add the learner at {members.by_id[node_id].raft_address} again once etcd runs."
    if source.identity.node_id not in members.by_id:
        yield "The source is no longer a member. To restore on its host, change --name and the URLs in a command."


def general_steps(file: str) -> Iterator[str]:
    """Yield generic restore instructions for a snapshot converted from a backup, whose hosts are unknown."""
    yield (
        "Restore the same file on every member, with that member's flags and the token below. Omit --wal-dir if etcd "
        "does not use it."
    )
    yield _command(file, "NAME", "DIRECTORY", "LOG_DIRECTORY", url="URL", cluster="NAME=URL,...", token=_new_token())


def _names_of_voters(members: Members) -> dict[int, str]:
    """Return each voter's name, or node-ID if it is empty or shared: etcd treats equal names as one member.

    Learners that await automatic promotion count as voters.
    """
    names = {node_id: each.name for node_id, each in members.by_id.items() if not members.is_replica(node_id)}
    taken = list(names.values())
    return {node_id: name if name and taken.count(name) == 1 else f"node-{node_id}" for node_id, name in names.items()}


def _command(file: str, name: str, directory: str, log_directory: str, *, url: str, cluster: str, token: str) -> str:
    words = ["etcdutl", "snapshot", "restore", file, "--name", name, "--data-dir", directory]
    words += ["--wal-dir", log_directory] if log_directory else []
    words += ["--initial-advertise-peer-urls", url, "--initial-cluster", cluster, "--initial-cluster-token", token]
    return f"  {shlex.join(words)}"


def _new_token() -> str:
    return f"back-{secrets.token_hex(8)}"
