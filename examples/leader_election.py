"""Do something in one of many processes. If that one stops or dies, another goes on."""

import os
import signal
import sys

from meteora.client import Client, Lock


def schedule(term: Lock) -> None:
    print(f"Process {os.getpid()} leads.", flush=True)
    while not term.lost.wait(0.1):
        term.update("ticks", lambda old: str(int(old or 0) + 1))


# Without this, the others wait until the time of the lease is over.
signal.signal(signal.SIGTERM, lambda *_: sys.exit())

# The timeout is longer than the lease, so an outage ends the term and not the program.
with Client("127.0.0.1:5000", timeout_seconds=60) as client:
    client.lead("scheduler", schedule, value=str(os.getpid()))
