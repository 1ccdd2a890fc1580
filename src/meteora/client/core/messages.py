"""Request encoding and reply decoding.

A request that can't be encoded was certainly not applied. If a reply can't be decoded, the outcome is unknown.
"""

from collections.abc import Callable
from typing import Any, TypeVar

from google.protobuf.message import DecodeError, EncodeError

from meteora.client.core.methods import Method, ReplyT
from meteora.client.core.outcome import AttemptOutcome, Failure
from meteora.errors import InvalidRequest, NotApplied
from meteora.rpc.wire.status import CallFailed, StatusCode

T = TypeVar("T")


def try_encode(make: Callable[[], T]) -> T | Failure:
    """Call `make` to build or encode a request. Return a `Failure` if it is too large or memory runs out."""
    try:
        return make()
    except MemoryError:
        return Failure(AttemptOutcome.REFUSED, "this process does not have enough memory to encode it", NotApplied)
    except EncodeError:
        # Protobuf raises the same error for an oversized message and for lack of memory.
        reason = "it exceeds protobuf's limit of 2 GiB, or this process does not have enough memory to encode it"
        return Failure(AttemptOutcome.REFUSED, reason, InvalidRequest)


def reply_of(method: Method[Any, ReplyT], data: bytes) -> ReplyT | CallFailed:
    """Decode a reply. Return `CallFailed` if it is malformed."""
    try:
        return method.reply_type.FromString(data)
    except DecodeError:
        return CallFailed(StatusCode.INTERNAL, "the response can't be decoded")
