"""Raft as a pure state machine: events in, one `Ready` out.

This package imports no other Meteora package, and no clock, randomness, sockets or threads. It follows Ongaro's thesis
and, where the thesis leaves a choice, mostly etcd-io/raft. Read `raw_node` for the interface, `core` for the rules,
then `follower`, `candidate` and `leader`.
"""

from meteora.raft.core import Settings
from meteora.raft.entry import Entry, EntryKind, decode_entry
from meteora.raft.membership import Change, ChangeKind, ConfChange, Configuration, Transition, decode_conf_change
from meteora.raft.message import HardState, Message, MessageKind
from meteora.raft.raw_node import PeerStatus, RawNode, RoleName, Status
from meteora.raft.reads import ReadState
from meteora.raft.ready import Fetch, Persist, Ready
from meteora.raft.snapshot import Snapshot

__all__ = [
    "Change",
    "ChangeKind",
    "ConfChange",
    "Configuration",
    "Entry",
    "EntryKind",
    "Fetch",
    "HardState",
    "Message",
    "MessageKind",
    "PeerStatus",
    "Persist",
    "RawNode",
    "ReadState",
    "Ready",
    "RoleName",
    "Settings",
    "Snapshot",
    "Status",
    "Transition",
    "decode_conf_change",
    "decode_entry",
]
