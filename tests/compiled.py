"""A plugin for pytest that runs tests on compiled modules (`make test-compiled`)."""

from importlib import import_module

import pytest

from tests.house.source import compiled_modules

REPLACED_CONSTANTS = {
    "test_a_connection_stands_so_many_calls_cancelled_at_once_and_no_more",
    "test_blocks_of_headers_are_remembered_up_to_a_bound_for_all",
    "test_cancel_after_a_read_answer_is_no_rapid_reset",
    "test_our_client_gets_a_write_through_although_its_connection_is_closed_for_what_it_cancels",
    "test_stalled_watch_by_http_ends_without_an_error_log",
    "test_unread_fragments_share_one_limit",
    "test_who_gives_up_many_requests_over_a_long_time_is_not_cut_off",
}
"""Tests that replace a constant of a compiled module, whose value is part of the machine code."""

WITH_SUBCLASSES = {"test_duplex.py"}
"""Modules whose tests inherit from a compiled class. The tests of watches and leases run its compiled subclasses."""


def pytest_configure(config: pytest.Config) -> None:
    """Load the modules before `meteora.testing` can load their sources."""
    # Code of mypyc cancels coroutines in a way that Python 3.12 deprecates. Programs don't see it.
    config.addinivalue_line("filterwarnings", "ignore:the .type, exc, tb. signature:DeprecationWarning")
    for name in compiled_modules():
        module = import_module(name)
        assert module.__file__ is not None
        assert module.__file__.endswith(".so"), f"{module.__name__} is not compiled"


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Leave out tests that need sources."""
    items[:] = [item for item in items if item.path.name not in WITH_SUBCLASSES]
    items[:] = [item for item in items if item.name.partition("[")[0] not in REPLACED_CONSTANTS]
