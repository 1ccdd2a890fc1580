"""Storage usage by prefix and load by client, as plain data."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Final, NamedTuple

from meteora.client.core.arguments import as_bytes, checked_limit
from meteora.client.core.outcome import Failure
from meteora.errors import ConfigurationError
from meteora.pb import inspection_pb2 as pb

MAX_ROWS: Final = 1_000
"""Maximum number of rows per table that a node returns."""


class PrefixUsage(NamedTuple):
    """The storage usage of one prefix. Sizes are uncompressed."""

    prefix: bytes
    keys: int
    size_bytes: int
    """Total size of the keys and values in bytes."""
    history_bytes: int
    """Size in bytes of the changes since the compacted revision, including the replaced values."""


class Usage(NamedTuple):
    """The storage usage of a prefix, broken down by sub-prefix."""

    total: PrefixUsage
    rows: tuple[PrefixUsage, ...]
    """The usage of the largest sub-prefixes, in descending order."""
    is_approximate: bool
    """Whether there were too many prefixes to track, so that rows may undercount. The total is exact."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Load:
    """Request counts for one caller, one prefix, or the whole cluster."""

    user: str = ""
    address: str = ""
    certificate: str = ""
    """The name in the client's certificate."""
    prefix: bytes = b""
    reads: int
    writes: int
    size_bytes: int
    """Total size of the requests and responses in bytes."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LaggingWatch:
    """The watch that lags most on a stream."""

    node_id: int
    user: str
    address: str
    certificate: str
    key: bytes
    """The watched key, or the first key of the watched range."""
    revisions: int
    """The lag: the number of revisions from the watch's next event to the latest revision."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Activity:
    """The requests that a cluster served during a sampling period. The load tables are sorted busiest first."""

    seconds: float
    total: Load
    clients: tuple[Load, ...]
    """Load per connection."""
    hosts: tuple[Load, ...]
    """Load per user and host."""
    prefixes: tuple[Load, ...]
    watches: tuple[LaggingWatch, ...]
    missing: Mapping[int, str]
    """The reason why a member is missing from the sample, by node id."""


def grouping_of(separator: bytes | str, depth: int, limit: int) -> pb.Grouping:
    """Build a `Grouping` message. Raise `ConfigurationError` for an empty separator or a number below 1."""
    if not as_bytes(separator):
        raise ConfigurationError("separator is empty: expected the text that separates key segments")
    depth, limit = checked_limit("depth", depth), checked_limit("limit", limit)
    return pb.Grouping(separator=as_bytes(separator), depth=min(depth, MAX_ROWS), limit=min(limit, MAX_ROWS))


def usage_of(reply: pb.UsageReply) -> Usage:
    """Convert the final reply of a usage scan to a `Usage`."""
    total, *rows = (
        PrefixUsage(row.prefix, row.keys, row.size_bytes, row.history_bytes) for row in (reply.total, *reply.rows)
    )
    return Usage(total, tuple(rows), reply.approximate)


def activity_of(
    request: pb.TopReq, answers: Mapping[str, pb.TopReply | Failure], members: Mapping[int, str], limit: int
) -> Activity:
    """Sum the responses from all endpoints, counting each node once. `members` maps node ids to endpoints."""
    replies = {each.node_id: each for each in answers.values() if not isinstance(each, Failure)}.values()
    reasons = {endpoint: each.reason for endpoint, each in answers.items() if isinstance(each, Failure)}
    answered = {each.node_id for each in replies}

    def table(name: str) -> tuple[Load, ...]:
        rows = _summed(row for reply in replies for row in getattr(reply, name))
        rows.sort(key=lambda row: row.size_bytes if request.by_bytes else row.reads + row.writes, reverse=True)
        return tuple(rows[:limit])

    watches = [
        LaggingWatch(node_id=reply.node_id, **_caller(each.caller), key=each.key, revisions=each.revisions)
        for reply in replies
        for each in reply.watches
    ]
    return Activity(
        seconds=request.milliseconds / 1000,
        total=_summed([pb.Load(), *(reply.total for reply in replies)])[0],
        clients=table("clients"),
        hosts=table("hosts"),
        prefixes=table("prefixes"),
        watches=tuple(sorted(watches, key=lambda each: each.revisions, reverse=True)[:limit]),
        missing={each: reasons.get(at, "did not respond") for each, at in members.items() if each not in answered},
    )


def _caller(caller: pb.Caller) -> dict[str, str]:
    return {"user": caller.user, "address": caller.address, "certificate": caller.certificate}


def _summed(rows: Iterable[pb.Load]) -> list[Load]:
    """Sum the rows that have the same caller and prefix."""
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
