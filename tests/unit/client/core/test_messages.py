"""Requests that can't be sent: nothing was done, and the error says so."""

import subprocess
import sys

import pytest
from google.protobuf.message import EncodeError

from meteora.client.core.messages import try_encode
from meteora.client.core.outcome import AttemptOutcome, Failure
from meteora.errors import InvalidRequest, NotApplied, RequestError
from tests.unit.client.remote import remotes

PUT_WITHOUT_MEMORY = """
import asyncio, resource, sys
from pathlib import Path
import meteora
from meteora.errors import NotApplied

client = getattr(meteora, sys.argv[1])(sys.argv[2], timeout_seconds=30)
value = bytes(1 << 29)
taken_bytes = int(Path("/proc/self/statm").read_text().split()[0]) * resource.getpagesize()
resource.setrlimit(resource.RLIMIT_AS, (taken_bytes + (1 << 28),) * 2)
try:
    outcome = client.put("key", value)
    if asyncio.iscoroutine(outcome):
        asyncio.run(outcome)
except NotApplied as error:
    print(error)
"""


@pytest.mark.parametrize(
    ("raised", "error"), [(MemoryError(), NotApplied), (EncodeError("Failed to serialize proto"), InvalidRequest)]
)
def test_request_that_cannot_be_made_was_certainly_not_applied(raised: Exception, error: type[RequestError]) -> None:
    def make() -> bytes:
        raise raised

    failure = try_encode(make)
    assert isinstance(failure, Failure)
    assert (failure.outcome, failure.error) == (AttemptOutcome.REFUSED, error)


def test_other_mistakes_are_raised() -> None:
    with pytest.raises(ZeroDivisionError):
        try_encode(lambda: 1 // 0)


@pytest.mark.parametrize("kind", ["Client", "AsyncClient"])
def test_put_without_memory_for_it_was_not_applied(kind: str) -> None:
    with remotes(1) as (node,):
        command = [sys.executable, "-c", PUT_WITHOUT_MEMORY, kind, node.endpoint]
        done = subprocess.run(command, capture_output=True, text=True, timeout=50, check=False)
        assert (done.stdout, done.stderr) == (
            "the put was rejected: this process does not have enough memory to encode it\n",
            "",
        )
