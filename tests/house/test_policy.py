"""Every request passes one policy: services are registered with it alone, and ask none of its questions themselves."""

import ast
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.house.source import PACKAGE, all_imports, module_name, sources

SERVER = PACKAGE / "server"
POLICY = SERVER / "requests"

SERVICES = sorted(path for path in (SERVER / "services").glob("*/[a-z]*.py") if path.name != "errors.py")
"""`errors.py` has the words of an API for the errors that the policy reports."""

QUESTIONS = {
    "abort",
    "staleness",
    "invocation_metadata",
    "is_behind",
    "leads",
    "time_remaining",
    "tokens",
    "wait_for_leader",
}
"""Attributes that answer what the policy answers: who calls, until when, whether and where it is served, errors."""

REGISTERING = {"add_fast_methods", "add_generic_rpc_handlers", "add_registered_method_handlers"}


def attributes_in(path: Path) -> Iterator[str]:
    return (node.attr for node in ast.walk(ast.parse(path.read_text())) if isinstance(node, ast.Attribute))


@pytest.mark.parametrize("path", SERVICES, ids=lambda path: path.stem)
def test_a_service_asks_the_policy_and_answers_nothing_itself(path: Path) -> None:
    assert QUESTIONS.intersection(attributes_in(path)) == set()
    ours = {each.target for each in all_imports() if each.module == module_name(path)}
    assert {each for each in ours if each.startswith("meteora.server.requests.gate")} == set()


def test_there_are_services() -> None:
    assert len(SERVICES) >= 7


def test_only_the_policy_registers_methods_with_a_server() -> None:
    server = [path for path in sources() if path.is_relative_to(SERVER) and not path.is_relative_to(POLICY)]
    assert [str(path) for path in server if REGISTERING.intersection(attributes_in(path))] == []


def test_only_a_node_without_a_cluster_serves_past_the_policy() -> None:
    """Generated code registers a service: it is handed to the policy, and not called."""
    calls = [
        (path.name, node.func.id)
        for path in sources()
        if path.is_relative_to(SERVER)
        for node in ast.walk(ast.parse(path.read_text()))
        if isinstance(node, ast.Call) and isinstance(node.func, ast.Name) and node.func.id.endswith("_to_server")
    ]
    assert calls == [("ports.py", "add_PeerServiceServicer_to_server")]
