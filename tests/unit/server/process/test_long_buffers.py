"""Real settings are made in processes of their own, because they hold for the rest of a process."""

import subprocess
import sys
from types import SimpleNamespace

import pytest

from meteora.config import HIGHEST_MAX_REQUEST_BYTES
from meteora.server.process.long_buffers import LONG_BYTES, keep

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


@pytest.mark.skipif(sys.platform != "linux", reason="is about glibc")
@pytest.mark.parametrize("max_value_bytes", [1, LONG_BYTES - 1, LONG_BYTES, HIGHEST_MAX_REQUEST_BYTES])
def test_settings_are_in_the_range_of_the_manual(max_value_bytes: int, monkeypatch: pytest.MonkeyPatch) -> None:
    trim_threshold, mmap_threshold, mmap_max = -1, -3, -4
    highest = {trim_threshold: 2**31 - 1, mmap_threshold: 32 << 20, mmap_max: 2**31 - 1}
    settings: dict[int, int] = {}
    monkeypatch.setattr("ctypes.CDLL", lambda _: SimpleNamespace(mallopt=settings.__setitem__))
    keep(max_value_bytes)
    assert settings
    assert all(0 <= value <= highest[name] for name, value in settings.items())
