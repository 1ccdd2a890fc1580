"""In processes of their own, because what is set holds for the rest of a process."""

import subprocess
import sys

import pytest

from meteora.server.process.long_buffers import LONG_BYTES

_FAULTS_OF_COPIES = """
import resource, sys
from meteora.server.process import long_buffers

def faults():
    return resource.getrusage(resource.RUSAGE_SELF).ru_minflt

long_buffers.keep(int(sys.argv[1]))
value = memoryview(bytes(40 << 20))
bytes(value)
before = faults()
for _ in range(5):
    bytes(value)
print(faults() - before)
"""


def faults_of_copies(max_value_bytes: int) -> int:
    """How many pages the system has to hand out for five copies of a long value."""
    command = [sys.executable, "-c", _FAULTS_OF_COPIES, str(max_value_bytes)]
    return int(subprocess.run(command, capture_output=True, text=True, check=True).stdout)


@pytest.mark.skipif(sys.platform != "linux", reason="is about glibc")
def test_copies_of_long_values_reuse_their_memory() -> None:
    assert faults_of_copies(32 << 20) < 100


@pytest.mark.skipif(sys.platform != "linux", reason="is about glibc")
def test_nodes_that_take_short_values_keep_no_long_blocks() -> None:
    assert faults_of_copies(LONG_BYTES - 1) >= 5
