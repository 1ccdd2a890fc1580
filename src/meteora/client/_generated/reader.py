# Generated from aio/reader.py by `make fix`: never edit it.
"""Key and range reads."""

import sys
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime
from typing import Final

from meteora.client._generated.calls import Calls
from meteora.client.core.arguments import as_bytes, as_name, checked_limit
from meteora.client.core.etcd_methods import RANGE, REVISION_TIMES
from meteora.client.core.methods import NODE_STATUS
from meteora.client.core.moments import Time, checked_revision, past_time, time_text
from meteora.client.core.precision import SAME_MARK_MS, Match, match_of
from meteora.client.core.program_warnings import warn
from meteora.client.entries import Entry, entry_of
from meteora.client.errors import HistoryGone, NotSupported, TooSlow
from meteora.client.past import time_of
from meteora.client.users import end_of_prefix
from meteora.errors import HISTORY_ADVICE, ConfigurationError, InvalidRequest
from meteora.pb import common_pb2, maintenance_pb2
from meteora.pb.etcd import rpc_pb2

FIRST_PAGE_ENTRIES: Final = 100
MAX_PAGE_ENTRIES: Final = 10_000
PAGE_BYTES: Final = 1 << 20
"""Target page size in bytes. Paging keeps a large range from overloading a node or exceeding the request timeout."""

SCAN_TIMEOUT_FACTOR: Final = 20
"""Timeout multiplier for large scans, such as of a prefix's history. They are slow even if the reply is small."""

MAX_LIST_ATTEMPTS: Final = 10
"""Maximum attempts to list a prefix's current keys. A listing restarts if its revision is compacted."""

_END_OF_TIME_MS: Final = (1 << 63) - 1


class Reader:
    """The client's methods for reading entries."""

    _calls: Calls

    def entry(self, key: bytes | str, *, revision: int | None = None, at: Time | None = None) -> Entry | None:
        """Return a key with its value and revision, or None if the key does not exist.

        The read reflects every write acknowledged before the call. Pass `revision` or `at` to read a past state, as
        with `get`.
        """
        return read_entry(self._calls, key, past_revision(self._calls, revision, at))

    def entries(
        self, prefix: bytes | str, *, limit: int | None = None, revision: int | None = None, at: Time | None = None
    ) -> list[Entry]:
        """Return the entries whose keys start with `prefix`, in key order and at one revision, up to `limit`.

        Pass `revision` or `at` to read a past state, as with `get`.
        """
        return self._list(prefix, limit, revision, at, keys_only=False)

    def keys(
        self, prefix: bytes | str, *, limit: int | None = None, revision: int | None = None, at: Time | None = None
    ) -> list[str]:
        """Return the same keys as `entries`, without their values."""
        return [entry.key for entry in self._list(prefix, limit, revision, at, keys_only=True)]

    def _list(
        self, prefix: bytes | str, limit: int | None, revision: int | None, at: Time | None, *, keys_only: bool
    ) -> list[Entry]:
        most = checked_limit("limit", limit)
        if revision := past_revision(self._calls, revision, at):
            return (_read_pages(self._calls, as_bytes(prefix), most, revision, keys_only=keys_only))[0]
        return (read_entries(self._calls, prefix, most, keys_only=keys_only))[0]

    def leader(self, name: str) -> Entry | None:
        """Return the entry of the current leader or lock holder, including its `value`; None if there is none."""
        given: object = name  # Untyped callers may pass a number or a UUID.
        return read_holder(self._calls, as_name(given if isinstance(given, str | bytes) else f"{given}"))


def past_revision(calls: Calls, revision: int | None, at: Time | None) -> int:
    """Resolve `revision` or `at` to a revision; return 0 if both are None. May raise `HistoryGone`."""
    if at is None:
        return 0 if revision is None else checked_revision("revision", revision)
    if revision is not None:
        raise ConfigurationError("a revision and a time are mutually exclusive: give one of them")
    match = match_time(calls, at)
    if not match.is_certain:
        warn(match.warning())
    return match.revision


def match_time(calls: Calls, at: Time) -> Match:
    """Return the revisions that may have been current at `at`. Raise `HistoryGone` if it predates the history."""
    now = datetime.now(UTC)
    time = past_time(at, now)
    unix_ms = round(time.timestamp() * 1000)
    reply = _request_times(calls, unix_ms)
    if not (revision := reply.revision):
        oldest = time_of(reply.oldest_unix_ms)
        begin = f", which begins at {time_text(oldest)}" if oldest else ""
        raise HistoryGone(f"{time_text(time)} is before the history{begin}. {HISTORY_ADVICE}")
    latest = _request_times(calls, _END_OF_TIME_MS, revision, revision + 1)
    before_ms, after_ms = latest.unix_ms
    if after_ms <= unix_ms:  # There is no later revision, or the time is ahead of the cluster's clock.
        return Match(revision, before_ms, revision)
    after = _request_times(calls, after_ms + SAME_MARK_MS, latest.revision)
    # This host's clock may be behind the cluster's.
    read_ms = max(now.timestamp() * 1000, after.unix_ms[0])
    # The cluster may have downsampled its revision timestamps between the requests, and dropped this revision's.
    before = revision, before_ms if before_ms < after_ms else 0
    return match_of(unix_ms, before, (after.revision, after_ms), read_ms, reply.outage_ms)


def _request_times(calls: Calls, unix_ms: int, *revisions: int) -> maintenance_pb2.RevisionTimesReply:
    """Request the revision at `unix_ms`, and the timestamps of `revisions`."""
    request = maintenance_pb2.RevisionTimesReq(at_unix_ms=unix_ms, revisions=revisions, include_outage=True)
    return calls.ask(REVISION_TIMES, request)


def long_timeout(calls: Calls, name: str) -> float:
    """Return the timeout in seconds for a history scan. Fail within the normal timeout if no node responds."""
    with suppress(NotSupported):  # The server is etcd, and it responded.
        calls.ask(replace(NODE_STATUS, name=name), common_pb2.Null())
    return SCAN_TIMEOUT_FACTOR * calls.timeout_seconds


def read_entry(calls: Calls, key: bytes | str, revision: int = 0) -> Entry | None:
    """Return a key with its value and revision; None if there is no such key."""
    response = calls.ask(RANGE, rpc_pb2.RangeRequest(key=as_bytes(key), revision=revision))
    return entry_of(response.kvs[0]) if response.kvs else None


def read_holder(calls: Calls, name: str) -> Entry | None:
    """Return the lock holder's entry, or None if the lock is free."""
    queue = as_bytes(f"{name}/")
    request = rpc_pb2.RangeRequest(
        key=queue,
        range_end=end_of_prefix(queue),
        limit=1,
        sort_order=rpc_pb2.RangeRequest.ASCEND,
        sort_target=rpc_pb2.RangeRequest.CREATE,
    )
    response = calls.ask(RANGE, request)
    return entry_of(response.kvs[0]) if response.kvs else None


def read_entries(
    calls: Calls, prefix: bytes | str, most: int = sys.maxsize, *, keys_only: bool = False
) -> tuple[list[Entry], int]:
    """Return up to `most` entries under `prefix`, and the revision at which they were read."""
    for _ in range(MAX_LIST_ATTEMPTS - 1):
        # If the cluster is replaced between two pages, the new cluster may not have reached their revision.
        with suppress(HistoryGone, InvalidRequest):
            return _read_pages(calls, as_bytes(prefix), most, keys_only=keys_only)
    return _read_pages(calls, as_bytes(prefix), most, keys_only=keys_only)


def _read_pages(
    calls: Calls, prefix: bytes, most: int, revision: int = 0, *, keys_only: bool = False
) -> tuple[list[Entry], int]:
    key, end = prefix or b"\x00", end_of_prefix(prefix)
    entries: list[Entry] = []
    page_bytes = PAGE_BYTES
    limit, timeout_seconds = FIRST_PAGE_ENTRIES, long_timeout(calls, RANGE.name) if revision else None
    while True:
        request = rpc_pb2.RangeRequest(
            key=key, range_end=end, revision=revision, limit=min(limit, most - len(entries)), keys_only=keys_only
        )
        try:
            response = calls.ask(RANGE, request, timeout_seconds)
        except (InvalidRequest, TooSlow) as error:
            # A page of large values can exceed the node's response size limit, or time out on a slow link.
            if request.limit == 1:
                raise
            limit = 1
            page_bytes //= 4 if isinstance(error, TooSlow) else 1
            continue
        entries += map(entry_of, response.kvs)
        revision = revision or response.header.revision
        if not response.more or len(entries) == most:
            return entries, revision
        key = response.kvs[-1].key + b"\x00"
        limit = min(max(limit * page_bytes // response.ByteSize(), 1), 2 * limit, MAX_PAGE_ENTRIES)
