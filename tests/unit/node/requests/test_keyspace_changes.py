"""Reads that come before a write that may have been sent before."""

import asyncio

import pytest

from meteora.errors import HistoryGone, NotApplied, OutcomeUnknown, Overloaded
from meteora.node.requests.keyspace_changes import before_retry


@pytest.mark.parametrize("kind", [HistoryGone, NotApplied, Overloaded])
def test_failed_read_does_not_refuse_a_retry(kind):
    async def read():
        raise kind("the cause")

    with pytest.raises(OutcomeUnknown, match="the cause; an earlier attempt may have been applied"):
        asyncio.run(before_retry(read))
