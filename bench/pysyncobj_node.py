"""One node of PySyncObj, which is a library: the user's program is the node, here this process.

It has a journal, and PySyncObj writes it without ever calling fsync, so a power cut may lose what was acknowledged:
less than what Meteora and etcd do. The program that writes runs on the leader, which is its best place.

`python -m bench.pysyncobj_node SETTINGS FOLDER SELF OTHER...` answers each line of its standard input by a line:
`role` by leader, follower or none; `run {...}` and `count {...}`, with the fields of a `program.Task`, by findings.
"""

import asyncio
import json
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path

from pysyncobj import FAIL_REASON, SyncObj, SyncObjConf
from pysyncobj.batteries import ReplCounter, ReplDict

from bench.counting import count
from bench.program import Task, drive, to_line


class WriteFailed(Exception):
    """PySyncObj said that a write was not done."""


def replicate(method: Callable[..., object], *arguments: object) -> asyncio.Future[None]:
    """Call a replicated method with a callback, which comes on PySyncObj's own thread and ends the future."""
    loop = asyncio.get_running_loop()
    done: asyncio.Future[None] = loop.create_future()

    def settle(reason: object) -> None:
        if done.done():
            return
        if reason == FAIL_REASON.SUCCESS:
            done.set_result(None)
        else:
            done.set_exception(WriteFailed(f"reason {reason}"))

    method(*arguments, callback=lambda _, reason: loop.call_soon_threadsafe(settle, reason))
    return done


def role(node: SyncObj) -> str:
    """Return its current state."""
    if not node.isReady():
        return "none"
    return "leader" if node._isLeader() else "follower"  # noqa: SLF001 - its only way to tell without a full status


def main() -> None:
    """Obeys until the standard input ends."""
    settings, folder, own, *others = sys.argv[1:]
    store, counter = ReplDict(), ReplCounter()
    files = {"journalFile": str(Path(folder, "journal")), "fullDumpFile": str(Path(folder, "dump"))}
    node = SyncObj(own, others, conf=SyncObjConf(**files, **json.loads(settings)), consumers=[store, counter])
    for line in sys.stdin:
        word, _, rest = line.strip().partition(" ")
        if word == "role":
            answer = role(node)
        elif word == "count":
            answer = asyncio.run(count(partial(replicate, counter.inc), Task(**json.loads(rest))))
        else:
            answer = to_line(asyncio.run(drive(partial(replicate, store.set), Task(**json.loads(rest)))))
        print(answer, flush=True)
    node.destroy()


if __name__ == "__main__":
    main()
