"""The network, the clocks and the release that a node runs on. A simulation passes its own."""

import random
import time
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass

from meteora.clocks import boottime_seconds
from meteora.features import OWN_RELEASE, Release
from meteora.server.membership.founding import Newcomer
from meteora.transport.dialler import Dialler
from meteora.transport.interface import Identity, Inbox, Transport

Reception = Callable[[Newcomer], AbstractAsyncContextManager[None]]
"""A context manager factory that serves a `Newcomer` on the Raft port for the duration of the block."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Host:
    """A node's environment, apart from its disk."""

    dialler: Dialler
    reception: Reception
    new_transport: Callable[[Identity, Inbox, Callable[[], str]], Transport]
    """The transport factory. Its last argument returns the Raft address that the node advertises."""
    has_authenticated_peers: bool
    """Whether the Raft port requires a peer certificate."""
    release: Release = OWN_RELEASE
    clock: Callable[[], float] = boottime_seconds
    wall_clock: Callable[[], float] = time.time
    random_below: Callable[[int], int] = random.SystemRandom().randrange
