"""Each limit in docs/reference/limits.md and docs/etcd/compatibility.md has the numbers of its constants."""

import re
from typing import Final

import pytest

from meteora.config import DEFAULT_MAX_REQUEST_BYTES, HIGHEST_MAX_REQUEST_BYTES, MAX_KEY_BYTES, NodeConfig
from meteora.fairness import RESERVE_SHARE
from meteora.http1 import connection as http1
from meteora.http2 import (
    connection,
    endpoint_state,
    frames,
    headers,
    known_headers,
    sending,
    server,
    stream,
    turns,
    unfinished,
)
from meteora.lookups import MAX_LOOKUPS
from meteora.migrate import targets
from meteora.node import loop
from meteora.node.disk import disk_space
from meteora.node.requests import forwarded, reads, writes
from meteora.node.watch import stream as watch_stream
from meteora.node.watch import watches
from meteora.rpc.host import admission
from meteora.server import local_member, ports
from meteora.server.access import passwords
from meteora.server.requests import limits, long_calls
from meteora.server.services.etcd import answers, lease, long_events, maintenance, watch
from meteora.server.services.etcd import requests as etcd_requests
from meteora.server.services.meteora import batch, history_service, inspection_service
from meteora.state import kept_results, sessions
from meteora.state.keyspace import budget, compares, records, undo
from meteora.state.keyspace.cache import ranges as runs
from meteora.state.keyspace.lease_commands import MAX_TTL_SECONDS
from meteora.state.keyspace.reads import KEY_BYTES, MAX_SORTED_BYTES
from meteora.storage import raft_log
from meteora.storage.rocks import KEY_VALUE
from meteora.tls import handshakes, hosts, layer
from meteora.transport import queue
from meteora.web import application
from tests.house.source import ROOT

OF_ETCD: Final = (ROOT / "docs/etcd/compatibility.md").read_text().partition("\n## Limits\n")[2].partition("\n## ")[0]
PAGE: Final = (ROOT / "docs/reference/limits.md").read_text() + OF_ETCD
DEFAULTS: Final = NodeConfig()
MEBIBYTE: Final = 1 << 20

IN_MEMORY: Final = KEY_VALUE.memtable_bytes * KEY_VALUE.memtable_count
SHORT_KEYS: Final = reads.MAX_PENDING_READS * reads.LONG_KEY_BYTES
KNOWN_BYTES: Final = 3_328
"""Of a block of headers that is remembered, as measured."""
SESSION_BYTES: Final = 220
"""Of what is remembered of a client, as measured, without the bits for writes that end out of order."""
RESULT_BYTES: Final = 80
"""Of a result that is kept, as measured, with its share of what is kept for its client."""
CONNECTION_BYTES: Final = (6 << 10) + unfinished.LONG_FRAME_BYTES + sending.UNREAD_BYTES
"""Of a connection, a short frame that is not whole, and as much that is not read."""
REQUEST_BYTES: Final = 4 << 10
TLS_BYTES: Final = 80 << 10
"""Of OpenSSL's for a connection, as measured: 33 KB when it is open, and this once much has gone both ways."""


def size(count: int) -> str:
    """As the page writes it."""
    if count >= 1 << 30:
        return f"{count >> 30} GiB"
    return f"{count // MEBIBYTE} MiB" if count >= MEBIBYTE else f"{count >> 10} KiB"


def number(count: int) -> str:
    return f"{count:,}"


def places(share: float) -> list[str]:
    return [
        number(int(share * each))
        for each in (server.MAX_STREAMS, http1.MAX_CONNECTIONS, DEFAULTS.max_concurrent_requests)
    ]


WHOLE: Final = size(DEFAULTS.max_buffered_bytes // budget.UNCHUNKED_DIVISOR)

ROWS: Final[dict[str, list[str]]] = {
    "compares and operations, including nested ones": [
        number(etcd_requests.MAX_PARTS),
        number(etcd_requests.MAX_RANGES),
    ],
    "response to `Range`, or to `DeleteRange` with `prev_kv`": [size(DEFAULTS.max_buffered_bytes)],
    "response to `Txn`": [WHOLE],
    "response to `LeaseTimeToLive` and `LeaseLeases`": [WHOLE, f"{lease.ITEM_BYTES} bytes"],
    "keys that a range sorts or filters": [size(MAX_SORTED_BYTES), f"{KEY_BYTES} bytes"],
    "ranges that a transaction reads": [f"{answers.MAX_READ_SECONDS:g} s"],
    "ranges that a transaction compares": [number(compares.MAX_KEYS)],
    f"values above {size(records.INLINE_BYTES)} that a transaction compares, or keeps by `ignore_value`": [
        size(compares.MAX_VALUES_BYTES)
    ],
    "[undo](../operations/undo.md)": [number(undo.MAX_KEYS), size(undo.MAX_BYTES)],
    "undos from an archive at a node": [number(history_service.MAX_REVERTS)],
    "calls of `du` or `top` at a node": [number(each * inspection_service.MAX_AT_ONCE) for each in (1, 2)],
    "alarms": [number(maintenance.MAX_ALARMS)],
    "`Watch`, `Observe`, `RangeStream`, reflection": places(long_calls.WATCHING),
    "`Lock`, `Campaign`": places(long_calls.LOCKING),
    "`LeaseKeepAlive`": places(long_calls.RENEWING),
    "key": [f"1 to {number(MAX_KEY_BYTES)} bytes"],
    "value": [f"{number(DEFAULT_MAX_REQUEST_BYTES)} bytes", number(HIGHEST_MAX_REQUEST_BYTES)],
    "request of an import from etcd, or of an undo from an archive": [
        size(MAX_KEY_BYTES + ports.MESSAGE_OVERHEAD_BYTES),
        size(targets.REQUEST_BYTES),
        size(HIGHEST_MAX_REQUEST_BYTES),
    ],
    "operations in a `Batch`": [number(limits.MAX_BATCH_OPERATIONS)],
    "values in the reply to a `Batch`": [size(batch.MAX_REPLY_VALUE_BYTES)],
    "headers": [size(headers.MAX_HEADERS_BYTES)],
    "time": [f"{DEFAULTS.request_timeout_seconds:g} s"],
    "frames that are read from a connection in one time slice": [number(turns.TURN_FRAMES), size(turns.TURN_BYTES)],
    "writes in flight from one node": [size(writes.MAX_IN_FLIGHT_BYTES)],
    "calls on one connection": [number(server.MAX_STREAMS)],
    "calls that are cancelled without an answer, and empty frames": [number(server.MAX_RESETS), "ten seconds"],
    "unread data on one connection": [size(connection.CONNECTION_WINDOW_BYTES), size(stream.STREAM_WINDOW_BYTES)],
    "frame": [size(frames.MAX_FRAME_BYTES)],
    "unread answers to pings and settings": [number(sending.MAX_CONTROL_FRAMES), size(sending.MAX_CONTROL_BYTES)],
    "unread TLS protocol messages": [size(layer.MAX_UNREAD_BYTES)],
    "time until the client speaks HTTP/2": [f"{server.OPENING_SECONDS:g} s"],
    "connections to the KV port": [f"({number(DEFAULTS.max_connections)})"],
    "connections to the Raft port": [number(ports.RAFT_BOUNDS.max_connections)],
    "connections to the metrics port": [number(ports.METRICS_BOUNDS.max_connections)],
    "requests on the KV port": [f"({number(DEFAULTS.max_concurrent_requests)})"],
    "health and status requests on the KV port": [number(endpoint_state.RESERVED_REQUESTS)],
    "requests on the Raft port": [number(ports.RAFT_BOUNDS.max_requests)],
    "memory for incomplete requests and unread answers": [
        f"({size(DEFAULTS.max_buffered_bytes)})",
        f"Raft port {size(ports.RAFT_BOUNDS.max_held_bytes)}",
        f"metrics port {size(ports.METRICS_BOUNDS.max_held_bytes)}",
    ],
    f"requests above {size(admission.LONG_BYTES)} in progress": [size(admission.MAX_BYTES)],
    "writes that wait for a quorum": [number(writes.MAX_PENDING_WRITES), size(writes.MAX_PENDING_BYTES)],
    "reads that wait": [
        number(reads.MAX_PENDING_READS),
        size(reads.MAX_LONG_KEYS_BYTES),
        f"{number(reads.LONG_KEY_BYTES)} bytes",
    ],
    "values that are read from the disk together": [size(local_member.READ_BYTES)],
    f"watch events above {size(watch.LONG_BYTES)} that are being sent": [size(long_events.MAX_BYTES)],
    "TLS handshakes in progress": [number(handshakes.MAX_HANDSHAKES), f"{handshakes.STALLED_SECONDS:g} s"],
    "DNS lookups in progress": [number(MAX_LOOKUPS), number(hosts.NAMES_AT_ONCE)],
    "time for a TLS handshake, with its wait": [f"{layer.ACCEPTED_SECONDS:g} s"],
    "TLS ClientHello": [size(layer.MAX_HELLO_BYTES)],
    "logins that wait for a password check": [number(passwords.MAX_WAITING)],
    "operations in a transaction": [number(etcd_requests.MAX_OPERATIONS)],
    "history": ["`--history`"],
    "watches on a node": [
        size(watches.MAX_WATCHES_BYTES),
        size(watches.WATCH_BYTES),
        f"some {number(watches.MAX_WATCHES_BYTES // watches.WATCH_BYTES // 10_000 * 10_000)}",
    ],
    "events that wait for a client": [size(watch_stream.MAX_STREAM_BYTES), size(watches.MAX_QUEUED_BYTES)],
    "time to live of a lease": ["2 s", number(MAX_TTL_SECONDS)],
}
"""By the first cell of a row: what stands in the second."""

MEMORY_BYTES: Final = {
    "the program": 70 * MEBIBYTE,
    "RocksDB: data that is not in tables yet, and caches": IN_MEMORY + KEY_VALUE.block_cache_bytes,
    "newest log entries": raft_log.DEFAULT_CACHE_BYTES,
    "writes in progress": writes.MAX_PENDING_BYTES + forwarded.MAX_FORWARDED_BYTES + loop.MAX_UNAPPLIED_BYTES,
    "keys that wait to be read": reads.MAX_LONG_KEYS_BYTES + SHORT_KEYS,
    "values that are being answered": 2 * local_member.READ_BYTES,
    "cached ranges": runs.MAX_BYTES + runs.MAX_RANGES * runs.MAX_BOUNDS_BYTES,
    "latest changes to cached ranges": runs.MAX_PARTS // 3 * (MAX_KEY_BYTES + 2 * records.INLINE_BYTES),
    "messages to two peers": 2 * queue.MAX_QUEUED_BYTES,
    "incomplete requests and unread answers": (
        DEFAULTS.max_buffered_bytes + ports.RAFT_BOUNDS.max_held_bytes + ports.METRICS_BOUNDS.max_held_bytes
    ),
    "long requests, encoded and decoded": 2 * admission.MAX_BYTES,
    "cached headers and routes": (known_headers.MAX_KNOWN + known_headers.MAX_ROUTES) * KNOWN_BYTES,
    "request ids": sessions.MAX_SESSIONS * (SESSION_BYTES + sessions.MAX_WINDOW // 8),
    "results that are kept for retries": kept_results.MAX_RESULTS * RESULT_BYTES,
    "plain HTTP": (
        application.MAX_BODIES_BYTES
        + (http1.MAX_CONNECTIONS + ports.METRICS_BOUNDS.max_connections) * http1.MAX_PIPELINED_BYTES
    ),
    "connections": DEFAULTS.max_connections * CONNECTION_BYTES,
    "requests": DEFAULTS.max_concurrent_requests * REQUEST_BYTES,
    "reserves for clients that hold little": (
        writes.MAX_PENDING_BYTES
        + reads.MAX_LONG_KEYS_BYTES
        + SHORT_KEYS
        + 2 * admission.MAX_BYTES
        + DEFAULTS.max_concurrent_requests * REQUEST_BYTES
    )
    // RESERVE_SHARE,
}
"""Memory of a node that has reached all limits at once, without TLS."""


def rows() -> dict[str, str]:
    """The text of each row of all tables, by its first cell."""
    lines = [line.strip("|").split(" | ") for line in PAGE.splitlines() if line.startswith("| ")]
    cells = [[cell.strip() for cell in line] for line in lines]
    return {line[0]: " ".join(line[1:]) for line in cells if line[0] not in {"what", "|", ""}}


@pytest.mark.parametrize("row", ROWS)
def test_a_row_has_the_numbers_of_its_constants(row: str) -> None:
    text = rows()[row]
    assert [each for each in ROWS[row] if not re.search(rf"(?<![\d,]){re.escape(each)}(?![\d,]*\d)", text)] == []


def test_every_row_is_checked() -> None:
    assert rows().keys() == ROWS.keys()


def test_memory_is_the_sum_of_all_limits() -> None:
    plain = sum(MEMORY_BYTES.values())
    with_tls = plain + DEFAULTS.max_connections * (TLS_BYTES + layer.MAX_UNREAD_BYTES)
    assert f"about {plain / (1 << 30):.0f} GiB, or {with_tls / (1 << 30):.0f} GiB if all clients use TLS" in PAGE


def test_disk_space_has_the_numbers_of_its_constants() -> None:
    assert f"`--quota-bytes` ({size(DEFAULTS.quota_bytes)})" in PAGE
    assert f"ends at {disk_space.QUOTA_CLEARED_AT * 100:g} %" in PAGE
    assert f"by default {size(disk_space.LEAST_FREE_BYTES)} to {size(disk_space.MOST_FREE_BYTES)}" in PAGE


def test_history_names_its_default() -> None:
    assert f"`{DEFAULTS.history}` (the default)" in PAGE
