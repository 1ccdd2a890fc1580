"""Allowed imports between the packages that docs/internals/architecture.md describes."""

from graphlib import TopologicalSorter

import pytest

from tests.house.source import Import, all_imports, imports_in, module_name, room, sources

EVERYWHERE = {
    "",
    "__version__",
    "addresses",
    "config",
    "directory_names",
    "durable_files",
    "durations",
    "errors",
    "escapes",
    "fairness",
    "features",
    "limits",
    "observability",
    "retention",
}
"""Packages that all others but the core may import."""

ROOMS: dict[str, set[str]] = {
    "raft": set(),
    "storage": {"raft"},
    "state": {"storage", "raft"},
    "tls": {"lookups", "pem"},
    "transport": {"raft", "pb", "rpc", "http2", "tls"},
    "node": {"raft", "storage", "state", "transport.interface"},
    "http1": {"tls", "web"},
    "http2": {"lookups", "tls"},
    "rpc": {"descriptors", "http1", "http2", "tls", "web"},
    # Requests become commands here, so it knows their plain data besides.
    "server": {
        "clocks",
        "descriptors",
        "node",
        "transport",
        "rpc",
        "web",
        "pb",
        "tls",
        "state.alarms",
        "state.command",
        "state.kept_results",
        "state.keyspace",
        "state.result",
        "state.users",
        "raft",
    },
    "web": {"http2", "tls"},
    # The disk of a node that does not run, without its server.
    "offline": {"node", "pb", "raft", "state", "storage"},
    "client": {"clocks", "http2", "pb", "pem", "rpc.client.call", "rpc.wire", "text_files", "tls"},
    "migrate": {"client", "pb", "rpc.client.call", "rpc.wire", "http2"},
    # A client that also reads and makes the files of a node.
    "archive": {"client", "migrate", "offline.export", "offline.restore", "pb", "state", "storage"},
    "cli": {"archive", "client", "imports", "migrate", "offline", "server", "settings", "text_files"},
    "embedded": {"client", "clocks", "settings"},
    "pytest_plugin": {"client", "embedded"},
    "__main__": {"cli", "imports"},
    "observability": set(),
    "addresses": set(),
    "clocks": set(),
    "limits": set(),
    "lookups": set(),
    "imports": set(),
    "installation": set(),
    "config": {"settings"},
    "descriptors": set(),
    "directory_names": set(),
    "durable_files": set(),
    "durations": set(),
    "errors": set(),
    "escapes": set(),
    "fairness": set(),
    "features": set(),
    "pem": {"text_files"},
    "retention": set(),
    "settings": set(),
    "text_files": set(),
    # The shipped simulator puts any parts together. Nobody may import it.
    "testing": {"raft", "storage", "state", "transport", "node", "offline", "rpc", "server", "client", "http2", "pb"},
}
"""Which other rooms a room may import; a dotted one means that module of it only."""

WIRING: dict[str, set[str]] = {
    "meteora.embedded.__main__": {"cli", "storage.directory_lock", "storage.identity"},
    "meteora.testing.proxy": {"embedded.proxy"},
    "meteora.server.assembly": {"storage.identity"},
    "meteora.server.directory_notes": {"storage"},
    "meteora.server.services.etcd.snapshots": {"offline.etcd.writing", "state.backup", "storage.external_sort"},
    "meteora.server.start.checks": {"storage.data_directory"},
    "meteora.server.start.disk": {"state", "storage"},
    "meteora.server.start.plan": {"storage.identity", "storage.etcd_files"},
    "meteora.server.start.steps": {"storage.etcd_files", "storage.identity", "storage.layout"},
    "meteora.server.swap.forecast": {"offline"},
    "meteora.server.swap.host_forecast": {"storage"},
    "meteora.server.swap.moving": {"offline", "storage"},
    "meteora.server.swap.note": {"storage"},
    "meteora.server.swap.start": {"storage"},
    "meteora.server.tls": {"storage.layout"},
}
"""Further imports of single modules, to connect parts or to keep the data directory."""

ENGINE = {"RawNode", "candidate", "core", "follower", "leader", "log", "progress", "raw_node", "reads", "replication"}
"""The moving parts of the core. Its other names are plain data, for those that may import it."""

CORE_LIBRARIES = {"bisect", "collections", "contextlib", "dataclasses", "enum", "struct", "typing", "zlib_ng"}
"""Allowed imports of the core: none with a time, a chance, a thread, a file or a socket."""

LIBRARIES: dict[str, set[str]] = {
    "argon2": {"server", "testing"},
    "asyncio": {
        "archive",
        "cli",
        "client",
        "embedded",
        "http1",
        "http2",
        "lookups",
        "migrate",
        "node",
        "offline",
        "pytest_plugin",
        "rpc",
        "server",
        "storage",
        "testing",
        "tls",
        "transport",
        "web",
    },
    "bcrypt": {"server"},
    "click": {"cli", "embedded"},
    "cryptography": {"pem", "tls"},
    "google": {"client", "descriptors", "migrate", "offline", "rpc", "server", "transport"},
    "grpc": {"rpc", "server", "testing", "transport"},
    "grpc_health": {"server"},
    "grpc_reflection": {"server"},
    "h11": {"http1"},
    "hpack": {"http2"},
    "logging": {"observability", "testing"},
    "obstore": {"archive"},
    "prometheus_client": {"observability"},
    "pytest": {"pytest_plugin"},
    "rocksdict": {"storage"},
    "ssl": {"client", "pem", "tls"},
    "tomllib": {"cli"},
    "uvloop": {"cli", "server"},
    "yaml": {"cli"},
    "zlib_ng": {"archive", "offline", "raft", "state", "storage", "testing"},
}
"""The rooms that may know a library. One that isn't listed here is either the standard library's or not ours."""


def is_allowed(each: Import) -> bool:
    """Whether the table allows an import of one of our own modules."""
    importer, target = each.importing_room, each.target.removeprefix("meteora").removeprefix(".")
    if room(each.target) == importer:
        return True
    allowed = (
        ROOMS.get(importer, set()) | WIRING.get(each.module, set()) | (EVERYWHERE if importer != "raft" else set())
    )
    return any(target == name or (name and target.startswith(f"{name}.")) for name in allowed)


@pytest.mark.parametrize("importer", ROOMS)
def test_a_room_imports_only_the_rooms_that_it_may(importer: str) -> None:
    ours = [each for each in all_imports() if each.library == "meteora" and each.importing_room == importer]
    assert [str(each) for each in ours if not is_allowed(each)] == []


def test_every_room_is_in_the_table() -> None:
    assert {room(module_name(path)) for path in sources()} - {""} <= ROOMS.keys()


def test_the_core_imports_nothing_that_knows_the_world() -> None:
    core = [each for each in all_imports() if each.importing_room == "raft" and each.library != "meteora"]
    assert [str(each) for each in core if each.library not in CORE_LIBRARIES] == []


def test_only_the_node_drives_the_core() -> None:
    parts = [each for each in all_imports() if each.target.startswith("meteora.raft.")]
    users = [each for each in parts if each.target.split(".")[2] in ENGINE]
    assert [str(each) for each in users if each.importing_room not in {"raft", "node", "testing"}] == []


def test_the_caller_and_the_wire_load_no_grpcio() -> None:
    shared = ("meteora.rpc.wire", "meteora.rpc.client.call")
    loaded = [
        each
        for each in all_imports()
        if each.module.startswith(shared) or each.module in {"meteora.rpc", "meteora.rpc.client"}
    ]
    others = [each for each in loaded if not each.target.startswith(shared)]
    assert [str(each) for each in others if each.target.startswith(("grpc", "meteora.rpc"))] == []


def test_the_policy_imports_no_service() -> None:
    policy = [each for each in all_imports() if each.module.startswith("meteora.server.requests")]
    assert [str(each) for each in policy if each.target.startswith("meteora.server.services")] == []


def test_the_clients_lower_layers_import_no_recipe() -> None:
    lower = [each for each in all_imports() if each.module.startswith(("meteora.client.core", "meteora.client.net"))]
    assert [str(each) for each in lower if each.target.startswith("meteora.client.recipes")] == []


@pytest.mark.parametrize("package", ["client", "http2"])
def test_a_package_has_no_import_cycle(package: str) -> None:
    modules = {module_name(path) for path in sources() if room(module_name(path)) == package}
    modules.discard("meteora.client.errors")  # It imports `Entry` for an annotation only.
    imports: TopologicalSorter[str] = TopologicalSorter()
    for each in all_imports():
        if each.module in modules:
            imports.add(each.module, each.target if each.target in modules else each.target.rpartition(".")[0])
    imports.prepare()  # Raises `CycleError`, which names the modules.


@pytest.mark.parametrize("library", LIBRARIES)
def test_a_library_is_known_to_its_rooms_only(library: str) -> None:
    users = [each for each in all_imports() if each.library == library]
    assert [str(each) for each in users if each.importing_room not in LIBRARIES[library]] == []


@pytest.mark.parametrize(
    ("module", "statement"),
    [
        ("meteora.raft.core", "import meteora.storage"),
        ("meteora.raft.core", "from meteora.errors import MeteoraError"),
        ("meteora.raft.core", "from meteora import config"),
        ("meteora.storage.log", "from meteora import node"),
        ("meteora.node.node", "from meteora.transport.link import Link"),
        ("meteora.client.recipes.watch", "from meteora.rpc.client.channel import Http2Channel"),
        ("meteora.cli", "from meteora.testing import Cluster"),
        ("meteora.server.services.meteora.kv_service", "from meteora.state.machine import StateMachine"),
        ("meteora.state.command", "def late():\n    import meteora.node.node"),
    ],
)
def test_the_table_refuses(module: str, statement: str) -> None:
    assert [is_allowed(each) for each in imports_in(module, statement)] == [False]


@pytest.mark.parametrize(
    ("module", "statement"),
    [
        ("meteora.raft.core", "from meteora.raft.entry import Entry"),
        ("meteora.storage.log", "from meteora.errors import Corruption"),
        ("meteora.storage.log", "from meteora import raft"),
        ("meteora.node.node", "from meteora.transport.interface import Transport"),
        ("meteora.server.start.disk", "from meteora.state.machine import StateMachine"),
        ("meteora.cli", "from meteora import __version__"),
    ],
)
def test_the_table_allows(module: str, statement: str) -> None:
    assert [is_allowed(each) for each in imports_in(module, statement)] == [True]
