"""Programs written against a release keep working: all that it offered is still there.

`tests/data/public_surface.txt` has one fact a line. After an addition, write it anew:

    python -m tests.house.test_public_surface

A line that goes or changes breaks programs: put back what it says.
"""

import enum
import importlib
import inspect
import pkgutil
from collections.abc import Iterator, Mapping
from contextlib import closing
from dataclasses import fields, is_dataclass
from http.client import HTTPConnection
from typing import get_origin

import click
from google.protobuf.descriptor import Descriptor, FieldDescriptor

import meteora.pb.etcd
from meteora import pytest_plugin
from meteora.cli import commands, exit_status
from meteora.client import Snapshot
from meteora.client.recipes.blocks import Hint
from meteora.observability.archive_metrics import ARCHIVE_METRICS
from meteora.observability.etcd_metrics import ETCD_METRICS
from meteora.observability.metrics import METRICS
from meteora.server.services.etcd.routes import ROUTES
from tests.house.source import ROOT
from tools.generate_python_reference import FOR_THREADS, members, sections

MADE_BY_CLIENTS = {
    *(f"meteora.client.{prefix}{name}" for prefix in ("", "Async") for name in FOR_THREADS if name != "Client"),
    *(f"meteora.client.{name}" for name in ("AsyncHandle", "HasLeaseId", "Snapshot", "Stop")),
    "meteora.embedded.cluster.Member",
}
"""Classes whose objects programs get from a client or a cluster. How these are made is nobody's affair."""

PROTOCOLS = "enter exit aenter aexit await call iter next aiter anext getitem len contains"
"""The special methods that a program's syntax uses."""

PAGES = "/ /keys /status.json /metrics /health /version /livez /livez/node /livez/disk /readyz /readyz/node"
PAGES += " /readyz/disk /readyz/leader /readyz/read-index"
"""The paths that a node is asked for."""

STORED = ROOT / "tests" / "data" / "public_surface.txt"


def call_facts(path: str, function: object) -> Iterator[str]:
    """How a function can be called: which arguments it needs, and each that it takes, by place or by name."""
    parameters = inspect.signature(function).parameters.values()
    required = [each.name for each in parameters if each.default is each.empty and each.kind < each.VAR_POSITIONAL]
    required += [each.name for each in parameters if each.default is each.empty and each.kind == each.KEYWORD_ONLY]
    yield f"{path}({', '.join(required)})"
    for place, each in enumerate(parameters):
        if each.default is not each.empty:
            by_place = f"{place}, " if each.kind < each.VAR_POSITIONAL else ""
            yield f"{path}({by_place}{each.name}={each.default!r})"


def python_facts() -> Iterator[str]:
    for name in ("meteora", "meteora.client", "meteora.errors", "meteora.testing"):
        module = importlib.import_module(name)
        for public in getattr(module, "__all__", None) or [each for each in vars(module) if each[0] != "_"]:
            yield from value_facts(f"{name}.{public}", getattr(module, public))
    yield from reference_facts()


def reference_facts() -> Iterator[str]:
    """All that the reference lists. It also has the attributes that only a constructor sets."""
    for section in sections():
        for path, value in section.values.items():
            yield from value_facts(path, value)
            if inspect.isclass(value):
                yield from (f"{path}.{name}" for name, each in members(value).items() if isinstance(each, str))


def value_facts(path: str, value: object) -> Iterator[str]:
    if inspect.isclass(value):
        yield from class_facts(path, value)
    elif callable(value) and get_origin(value) is None:
        yield from call_facts(path, value)
    else:
        yield path


def fixture_facts() -> Iterator[str]:
    for name, value in vars(pytest_plugin).items():
        if name.startswith("meteora_"):
            yield f"fixture {name}, of scope {value._fixture_function_marker.scope}"


def http_facts() -> Iterator[str]:
    """The paths of HTTP. Each method also has the path of its gRPC name, which the protos give."""
    yield from (f"POST {path} calls {method}" for path, method in ROUTES.items())
    with meteora.Node() as node, closing(HTTPConnection(node.endpoint)) as connection:
        for path in PAGES.split():
            connection.request("GET", path)
            response = connection.getresponse()
            response.read()
            if response.status in {200, 503}:
                yield f"GET {path}"


def class_facts(path: str, kind: type) -> Iterator[str]:
    if issubclass(kind, BaseException):
        yield from (f"{path} is {base.__name__}" for base in kind.__mro__ if not base.__name__.startswith("_"))
        return
    if issubclass(kind, enum.Enum):
        yield from (f"{path}.{member.name} = {member.value!r}" for member in kind)
        return
    if path not in MADE_BY_CLIENTS:
        yield from call_facts(path, kind)
    if is_dataclass(kind):
        yield from (f"{path}.{field.name}" for field in fields(kind))
    for name, member in inspect.getmembers(Mapping if kind is Snapshot else kind):
        if name[0] == "_":
            if name in {f"__{each}__" for each in PROTOCOLS.split()} and member is not Hint._refuse:
                yield f"{path}.{name}"
        elif callable(member):
            yield f"{path}.{name} is {how_called(member)}"
            yield from call_facts(f"{path}.{name}", member)
        elif isinstance(member, property):
            yield f"{path}.{name}"


def how_called(function: object) -> str:
    if inspect.isasyncgenfunction(function):
        return "an asynchronous generator"
    if inspect.iscoroutinefunction(function):
        return "a coroutine function"
    return "a generator" if inspect.isgeneratorfunction(function) else "a function"


def proto_facts() -> Iterator[str]:
    """The modules of `meteora.pb`, and the messages and methods of all protos but the internal ones."""
    names = [each.name for each in pkgutil.iter_modules(meteora.pb.__path__) if not each.ispkg]
    names += [each.name for each in pkgutil.iter_modules(meteora.pb.etcd.__path__, "etcd.")]
    for name in names:
        module = importlib.import_module(f"meteora.pb.{name}")
        if name in {"peer_pb2", "peer_pb2_grpc", "swap_pb2", "etcd.log_pb2"}:
            continue
        if name.endswith("_grpc"):
            yield from (f"{name}.{each}" for each in vars(module) if each.endswith(("Stub", "Servicer", "_to_server")))
            continue
        for message in module.DESCRIPTOR.message_types_by_name.values():
            yield from message_facts(message)
        for kind in module.DESCRIPTOR.enum_types_by_name.values():
            yield from (f"{kind.full_name}.{value.name} = {value.number}" for value in kind.values)
        for service in module.DESCRIPTOR.services_by_name.values():
            for method in service.methods:
                request, reply = method.input_type.full_name, method.output_type.full_name
                streams = f"{method.client_streaming:d}{method.server_streaming:d}"
                yield f"{method.full_name}({request}) returns {reply}, streams {streams}"


def message_facts(message: Descriptor) -> Iterator[str]:
    yield message.full_name
    for field in message.fields:
        kind = field.message_type or field.enum_type
        name = kind.full_name if kind else scalar_names()[field.type]
        yield f"{field.full_name} = {field.number}: {'repeated ' * field.is_repeated}{name}"
    for nested in message.nested_types:
        yield from message_facts(nested)
    for kind in message.enum_types:
        yield from (f"{kind.full_name}.{value.name} = {value.number}" for value in kind.values)


def scalar_names() -> dict[int, str]:
    return {value: name[5:].lower() for name, value in vars(FieldDescriptor).items() if name.startswith("TYPE_")}


def command_facts(path: str, command: click.Command) -> Iterator[str]:
    yield path
    for each in command.params:
        names = " ".join([*each.opts, *each.secondary_opts]) if isinstance(each, click.Option) else each.name
        details = [f"default {each.default!r}"] if isinstance(each.default, bool | int | float | str) else []
        details += [f"variable {each.envvar}"] if each.envvar else []
        details += ["required"] if each.required else []
        details += ["flag"] if getattr(each, "is_flag", False) else []
        details += [f"choice {choice}" for choice in getattr(each.type, "choices", ())]
        yield from (f"{path} {names}: {detail}" for detail in details or ["value"])
    if isinstance(command, click.Group):
        for name, nested in command.commands.items():
            yield from command_facts(f"{path} {name}", nested)


def facts() -> set[str]:
    """All that programs may rely on, and can be read from the code."""
    statuses = {f"exit status {name} = {value}" for name, value in vars(exit_status).items() if name.isupper()}
    exported = METRICS + ETCD_METRICS + ARCHIVE_METRICS
    metrics = {f"metric {each.name}, {each.kind.value}{{{', '.join(each.labels)}}}" for each in exported}
    wire = {*proto_facts(), *http_facts()}
    return {*python_facts(), *fixture_facts(), *wire, *command_facts("meteora", commands), *statuses, *metrics}


def test_all_that_was_offered_is_still_there() -> None:
    gone = set(STORED.read_text().splitlines()) - facts()
    assert not gone, f"programs may use this, which is gone or has changed: {sorted(gone)}"


def test_all_that_the_reference_lists_is_stored() -> None:
    new = set(reference_facts()) - set(STORED.read_text().splitlines())
    assert not new, f"run `python -m tests.house.test_public_surface` for {sorted(new)}"


if __name__ == "__main__":
    STORED.write_text("\n".join(sorted(facts())) + "\n")
