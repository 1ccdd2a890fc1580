"""The size of the keys by prefix, and the load by client, as plain data."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Final, NamedTuple

from meteora.client.core.arguments import as_bytes, checked_limit
from meteora.client.core.outcome import Failure
from meteora.errors import ConfigurationError
from meteora.pb import inspection_pb2 as pb

MAX_ROWS: Final = 1_000
"""Rows of a table that a node sends."""


class PrefixUsage(NamedTuple):
    """The keys with a prefix. Bytes are counted before compression."""

    prefix: bytes
    keys: int
    size_bytes: int
    """Bytes of the keys and their values."""
    history_bytes: int
    """Bytes of their changes since the compacted revision, with the values that those replaced."""


class Usage(NamedTuple):
    """The keys with a prefix, by the longer prefixes below it."""

    total: PrefixUsage
    rows: tuple[PrefixUsage, ...]
    """The largest first."""
    is_approximate: bool
    """Whether there were so many prefixes that the numbers of a row may be too low."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Load:
    """The requests of a caller, of a prefix, or all of them."""

    user: str = ""
    address: str = ""
    certificate: str = ""
    """The name in the client's certificate."""
    prefix: bytes = b""
    reads: int
    writes: int
    size_bytes: int
    """Bytes of the requests and their responses."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LaggingWatch:
    """The watch that lags most on a stream."""

    node_id: int
    user: str
    address: str
    certificate: str
    key: bytes
    """Its key, or the first key of its range."""
    revisions: int
    """Revisions from its next event to the latest one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Activity:
    """The requests that a cluster has answered in some seconds. Each table has the busiest first."""

    seconds: float
    total: Load
    clients: tuple[Load, ...]
    """By connection."""
    hosts: tuple[Load, ...]
    """By user and host."""
    prefixes: tuple[Load, ...]
    watches: tuple[LaggingWatch, ...]
    missing: Mapping[int, str]
    """The members that are not counted, with the reason."""


def grouping_of(separator: bytes | str, depth: int, limit: int) -> pb.Grouping:
    """Return the message for these arguments. Raises `ConfigurationError`."""
    if not as_bytes(separator):
        raise ConfigurationError("separator is empty: expected the text that separates key segments")
    depth, limit = checked_limit("depth", depth), checked_limit("limit", limit)
    return pb.Grouping(separator=as_bytes(separator), depth=min(depth, MAX_ROWS), limit=min(limit, MAX_ROWS))


def usage_of(reply: pb.UsageReply) -> Usage:
    """Return the content of a count's last message."""
    total, *rows = (
        PrefixUsage(row.prefix, row.keys, row.size_bytes, row.history_bytes) for row in (reply.total, *reply.rows)
    )
    return Usage(total, tuple(rows), reply.approximate)


def activity_of(
    request: pb.TopReq, answers: Mapping[str, pb.TopReply | Failure], members: Mapping[int, str], limit: int
) -> Activity:
    """Add up the answers by endpoint. Two endpoints may be one node. `members` has the endpoint of each."""
    replies = {each.node_id: each for each in answers.values() if not isinstance(each, Failure)}.values()
    reasons = {endpoint: each.reason for endpoint, each in answers.items() if isinstance(each, Failure)}
    answered = {each.node_id for each in replies}

    def table(name: str) -> tuple[Load, ...]:
        rows = _added(row for reply in replies for row in getattr(reply, name))
        rows.sort(key=lambda row: row.size_bytes if request.by_bytes else row.reads + row.writes, reverse=True)
        return tuple(rows[:limit])

    watches = [
        LaggingWatch(node_id=reply.node_id, **_caller(each.caller), key=each.key, revisions=each.revisions)
        for reply in replies
        for each in reply.watches
    ]
    return Activity(
        seconds=request.milliseconds / 1000,
        total=_added([pb.Load(), *(reply.total for reply in replies)])[0],
        clients=table("clients"),
        hosts=table("hosts"),
        prefixes=table("prefixes"),
        watches=tuple(sorted(watches, key=lambda each: each.revisions, reverse=True)[:limit]),
        missing={each: reasons.get(at, "did not answer") for each, at in members.items() if each not in answered},
    )


def _caller(caller: pb.Caller) -> dict[str, str]:
    return {"user": caller.user, "address": caller.address, "certificate": caller.certificate}


def _added(rows: Iterable[pb.Load]) -> list[Load]:
    """Return one load for all rows with the same caller and prefix."""
    alike: dict[tuple[bytes, ...], list[pb.Load]] = {}
    for row in rows:
        alike.setdefault((row.caller.SerializeToString(), row.prefix), []).append(row)
    return [
        Load(
            **_caller(each[0].caller),
            prefix=each[0].prefix,
            reads=sum(row.reads for row in each),
            writes=sum(row.writes for row in each),
            size_bytes=sum(row.size_bytes for row in each),
        )
        for each in alike.values()
    ]
