"""`python -m tests.foreign.judges.mutants NAME python -m meteora ...` runs a node with a mistake made on purpose."""

import asyncio
import sys
from typing import Any

from meteora.__main__ import main
from meteora.node.node import Node
from meteora.node.watch.stream import Events, WatchStream
from tests.simulation.patches import instead

DROPPED_REVISION = 100

_read_keyspace = Node.read_keyspace
_push_events = WatchStream.push_events


def _reads_at_once(node: Node, *arguments: Any, **options: Any) -> asyncio.Future[Any]:
    return _read_keyspace(node, *arguments, **options | {"serializable": True})


def _drops_one_revision(stream: WatchStream, events: Events) -> None:
    kept = [each for each in events.responses if each.revision != DROPPED_REVISION]
    if kept:
        _push_events(stream, events._replace(responses=kept))


MUTANTS = {
    "stale-reads": instead(Node, "read_keyspace", _reads_at_once),
    "dropped-event": instead(WatchStream, "push_events", _drops_one_revision),
}

if __name__ == "__main__":
    with MUTANTS[sys.argv[1]]():
        del sys.argv[: sys.argv.index("meteora")]
        main()
