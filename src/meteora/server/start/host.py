"""The network, the clocks and the release that a node runs on. A simulation passes its own."""

import random
import time
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass

from meteora.clocks import seconds_awake_or_not
from meteora.features import OWN_RELEASE, Release
from meteora.server.membership.founding import Newcomer
from meteora.transport.dialler import Dialler
from meteora.transport.interface import Identity, Inbox, Transport

Reception = Callable[[Newcomer], AbstractAsyncContextManager[None]]
"""Answers other nodes on the Raft port, for as long as the block lasts."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Host:
    """The surroundings of a node, besides its disk."""

    dialler: Dialler
    reception: Reception
    new_transport: Callable[[Identity, Inbox, Callable[[], str]], Transport]
    """Its last argument gives the Raft address that the node states to its peers."""
    has_proven_peers: bool
    """Whether only nodes with a peer's certificate reach the Raft port."""
    release: Release = OWN_RELEASE
    clock: Callable[[], float] = seconds_awake_or_not
    wall_clock: Callable[[], float] = time.time
    random_below: Callable[[int], int] = random.SystemRandom().randrange
