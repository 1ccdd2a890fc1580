"""The measures of a server's process."""

import sys
from contextlib import suppress

from bench.processes import NotReady, ServerProcess
from tests.polling import wait_until

WITHOUT_MAIN_THREAD = """
import ctypes, threading
threading.Thread(target=threading.Event().wait).start()
ctypes.CDLL(None).pthread_exit(None)
"""
"""A process looks like this from a kill until its last thread has ended."""


def test_process_that_is_ending_is_not_ready(tmp_path):
    process = ServerProcess([sys.executable, "-c", WITHOUT_MAIN_THREAD], tmp_path / "log").start()

    def has_memory():
        with suppress(NotReady):
            return process.memory_mib >= 0
        return False

    try:
        wait_until(lambda: not has_memory(), "the main thread ends", 60)
        assert process.is_running
    finally:
        process.kill()
