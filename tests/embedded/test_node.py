"""`meteora.Node`: its start, its users, its restarts and its end."""

import asyncio
import os
import shutil
import signal
import socket
import sys

import pytest

from meteora import Node
from meteora.client import TlsConfig
from meteora.embedded.cluster import Cluster
from meteora.errors import AddressInUse, ConfigurationError, DataDirectoryError, JoinRefused, MeteoraError, StartupError
from tests.embedded.waiting import PATIENT_SECONDS, is_alive, is_paused, wait_for_end
from tests.polling import wait_until

pytestmark = pytest.mark.usefixtures("no_leaks")

ANY_PORTS = {"kv_port": 0, "raft_port": 0}

WORKER = """
import sys, meteora
node = meteora.Node(sys.argv[1], kv_port=0, raft_port=0, linger_seconds=0)
print(node.pid, node.endpoint, flush=True)
sys.stdin.read()
"""


def client_of(node, **options):
    return node.client(timeout_seconds=PATIENT_SECONDS, **options)


def error_of(node):
    """Wait until the node has ended with an error, and return that."""

    def error():
        try:
            return node.check()
        except MeteoraError as raised:
            return raised

    wait_until(error, "the node has failed", PATIENT_SECONDS)
    return error()


def test_temporary_node_serves_and_leaves_nothing(monkeypatch, tmp_path):
    monkeypatch.setenv("METEORA_ID", "not a number")
    monkeypatch.chdir(tmp_path)
    (tmp_path / "secrets.py").write_text("raise SystemExit('a module of the program')")
    with Node() as node:
        client, pid = client_of(node), node.pid
        client.put("key", "value")
        assert client.get("key") == b"value"
        assert node.endpoint.startswith("127.0.0.1:")
    wait_for_end(pid)
    assert not node.data_directory.exists()
    with pytest.raises(RuntimeError, match="closed"):
        node.client()


def test_async_with_serves_and_leaves_nothing():
    async def use():
        async with Node(auto_tls=True) as node:
            assert node.endpoint.startswith("https://")
            tls = TlsConfig(ca_file=node.data_directory / "auto-tls" / "kv-cert.pem")
            client = node.async_client(tls=tls, timeout_seconds=PATIENT_SECONDS)
            await client.put("key", "value")
            assert await client.get("key") == b"value"
        return node

    assert not asyncio.run(use()).data_directory.exists()


def test_cancelled_start_leaves_nothing():
    async def cancel():
        node = Node()
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0), node:
                pass
        return node.data_directory

    directory = asyncio.run(cancel())
    wait_until(lambda: not directory.exists(), "the directory is gone", PATIENT_SECONDS)


def test_workers_share_one_node_until_the_last_is_killed(program, tmp_path):
    workers = [program(WORKER, tmp_path) for _ in range(3)]
    [line] = {worker.stdout.readline() for worker in workers}
    pid = int(line.split()[0])
    with Node(tmp_path, linger_seconds=0, **ANY_PORTS) as node:
        client_of(node).put("key", "value")
        for worker in workers:
            worker.kill()
            worker.wait()
        assert (client_of(node).get("key"), node.pid) == (b"value", pid)
        last = program(WORKER, tmp_path)
        assert last.stdout.readline() == line
    assert is_alive(pid)
    last.kill()
    wait_for_end(pid)


def test_any_user_restarts_a_killed_node(program, tmp_path):
    starter = program(WORKER, tmp_path)
    pid = int(starter.stdout.readline().split()[0])
    with Node(tmp_path, linger_seconds=0, **ANY_PORTS) as node:
        client = client_of(node)
        client.put("key", "value")
        starter.kill()
        starter.wait()
        os.kill(pid, signal.SIGKILL)
        wait_for_end(pid)
        assert client.get("key") == b"value"


def test_killed_program_leaves_no_temporary_node(program):
    source = "import sys, meteora; n = meteora.Node(); print(n.pid, n.data_directory, flush=True); sys.stdin.read()"
    user = program(source)
    pid, directory = user.stdout.readline().split()
    os.kill(int(pid), signal.SIGSTOP)
    wait_until(lambda: is_paused(int(pid)), "the node is paused", PATIENT_SECONDS)
    user.kill()
    wait_for_end(int(pid))
    assert not os.path.lexists(directory)


def test_fork_that_closes_leaves_the_node_to_its_parent(program):
    source = """
import os, meteora
with meteora.Node() as node:
    if not os.fork():
        node.client(timeout_seconds=60).put("key", "of the fork")
        node.close()
        os._exit(0)
    os.wait()
    print(node.client(timeout_seconds=60).get("key"))
"""
    assert program(source).stdout.read() == "b'of the fork'\n"


@pytest.mark.long
@pytest.mark.parametrize("path", ["os.devnull", "node.data_directory / '.embedded/users'"], ids=["other", "same"])
def test_fork_keeps_its_reused_descriptors(program, path):
    source = f"""
import os, meteora
with meteora.Node() as node:
    if not os.fork():
        try:
            os.closerange(3, 64)
            numbers = [os.open({path}, os.O_RDONLY) for _ in range(20)]
            node.close()
            print(len([os.fstat(each) for each in numbers]), flush=True)
        finally:
            os._exit(0)
    os.wait()
"""
    assert program(source).stdout.read() == "20\n"


@pytest.mark.long
def test_fork_that_closes_a_cluster_leaves_it_running(program):
    source = f"""
import os, signal
from meteora.embedded.cluster import Cluster
with Cluster(2) as cluster:
    if not (child := os.fork()):
        signal.alarm({int(PATIENT_SECONDS)})
        cluster.close()
        os._exit(0)
    print(os.waitpid(child, 0)[1], [each.log_file.exists() for each in cluster.members], flush=True)
    print(cluster.client().get("key"))
"""
    assert program(source).stdout.read() == "0 [True, True]\nNone\n"


IN_FORK = f"""
import os, signal

def print_in_fork(*expressions):
    if child := os.fork():
        return os.waitpid(child, 0)
    signal.alarm({int(PATIENT_SECONDS)})
    for each in expressions:
        try:
            print(eval(each), flush=True)
        except Exception as error:
            is_refusal = "the process that forked this one" in str(error) or "still starting when" in str(error)
            print("refused" if is_refusal else repr(error), flush=True)
    os._exit(0)
"""


@pytest.mark.long
def test_fork_controls_only_the_members_that_it_starts(program):
    refused = ["node.is_available", "node.kill()", "node.pause()", "node.resume()", "node.isolate()"]
    refused += ["cluster.leader()", "cluster.followers()", "cluster.heal()"]
    source = f"""{IN_FORK}
from meteora.embedded.cluster import Cluster
with Cluster(1) as cluster:
    (node,) = cluster.members
    print_in_fork("node.start()", "cluster.client().get('key')", *{refused})
    node.kill()
    print_in_fork("node.is_available", "node.start()", "cluster.leader().id", "node.kill()")
"""
    expected = ["None", "None", *["refused"] * len(refused), "False", "None", "1", "None"]
    assert program(source).stdout.read().splitlines() == expected


@pytest.mark.long
def test_fork_does_not_wait_for_its_parent_to_start_a_node(program, tmp_path):
    refused = ["node.endpoint", "node.raft_address", "node.pid", "node.check()", "node.client()"]
    refused += ["node.async_client()", "node.__enter__()", "asyncio.run(node.__aenter__())"]
    source = f"""{IN_FORK}
import asyncio, pathlib, sys, meteora.client
from meteora.embedded.directory import Directory

async def begin():
    return meteora.Node(sys.argv[1], kv_port=0, raft_port=0, linger_seconds=0)

directory = Directory(pathlib.Path(sys.argv[1]))
directory.make()
with directory.gate():  # The start waits for this lock.
    node = asyncio.run(begin())
    print_in_fork(*{refused}, "node.close()")
node.close()
"""
    assert program(source, tmp_path).stdout.read().splitlines() == [*["refused"] * len(refused), "None"]


def test_lingering_node_is_reused_unless_settings_differ(tmp_path):
    with Node(tmp_path, linger_seconds=PATIENT_SECONDS, **ANY_PORTS) as node:
        client_of(node).put("key", "value")
        pid = node.pid
    with Node(tmp_path, id=1, **ANY_PORTS) as node:
        assert node.pid == pid
        with pytest.raises(ConfigurationError, match="lease_reads is False for the running node but True here"):
            Node(tmp_path, lease_reads=True, **ANY_PORTS)
    with Node(tmp_path, lease_reads=True, linger_seconds=0, **ANY_PORTS) as node:
        assert node.pid != pid
        assert client_of(node).get("key") == b"value"


def test_only_an_unused_node_gives_up_its_ports(tmp_path, free_port):
    ports = {"kv_port": free_port(), "raft_port": 0}
    with Node(tmp_path / "first", linger_seconds=10 * PATIENT_SECONDS, **ports) as node:
        pid = node.pid
        with pytest.raises(AddressInUse):
            Node(tmp_path / "second", **ports)
        client_of(node).put("key", "value")
    with Node(tmp_path / "second", linger_seconds=0, **ports) as node:
        assert client_of(node).get("key") is None
    wait_for_end(pid)


@pytest.mark.parametrize("executable", ["/bin/false", "", None])
def test_node_starts_in_a_server_that_embeds_python(monkeypatch, executable):
    monkeypatch.setattr(sys, "executable", executable)
    with Node() as node:
        assert client_of(node).get("key") is None


def test_server_without_a_python_is_refused(monkeypatch, tmp_path):
    for name in ("executable", "exec_prefix", "base_exec_prefix"):
        monkeypatch.setattr(sys, name, str(tmp_path / "uwsgi"))
    with pytest.raises(StartupError, match=r"is not a Python interpreter.*set sys\.executable"):
        Node()


def test_node_ends_when_its_directory_is_removed(tmp_path):
    with Node(tmp_path / "data", linger_seconds=10 * PATIENT_SECONDS, **ANY_PORTS) as node:
        pid = node.pid
    shutil.rmtree(tmp_path / "data" / ".embedded")
    wait_for_end(pid)


def test_node_of_a_moved_directory_gives_way_to_a_new_one(tmp_path):
    with Node(tmp_path / "data", **ANY_PORTS) as old:
        client_of(old).put("key", "value")
        pid = old.pid
        (tmp_path / "data").rename(tmp_path / "aside")
        with Node(tmp_path / "data", linger_seconds=0, **ANY_PORTS) as new:
            with pytest.raises(DataDirectoryError, match="removed or moved"):
                old.client()
            wait_for_end(pid)
            assert client_of(new).get("key") is None
    with Node(tmp_path / "aside", linger_seconds=0, **ANY_PORTS) as moved:
        assert client_of(moved).get("key") == b"value"


def test_node_outlives_the_link_to_its_directory(tmp_path):
    (tmp_path / "current").symlink_to(tmp_path)
    with Node(tmp_path / "current" / "data", linger_seconds=0, **ANY_PORTS) as node:
        (tmp_path / "current").unlink()
        os.kill(node.pid, signal.SIGKILL)
        client_of(node).get("key")


def test_lingering_node_gives_way_to_an_edited_config(tmp_path):
    config = tmp_path / "node.toml"
    config.write_text('address = "127.0.0.1"\n')
    Node(tmp_path / "data", config=config, linger_seconds=PATIENT_SECONDS, **ANY_PORTS).close()
    config.write_text('address = "127.0.0.1"\nauto-tls = true\n')
    with Node(tmp_path / "data", config=config, linger_seconds=0, **ANY_PORTS) as node:
        assert node.endpoint.startswith("https://")


def test_directory_in_the_config_is_not_made_temporary(tmp_path):
    (tmp_path / "node.toml").write_text(f'address = "127.0.0.1"\ndata-directory = "{tmp_path}/data"\n')
    with pytest.raises(ConfigurationError, match="first argument"), Node(config=tmp_path / "node.toml"):
        pass


def test_frozen_program_does_not_start_itself(monkeypatch):
    monkeypatch.setattr("sys.frozen", True, raising=False)
    with pytest.raises(MeteoraError, match="frozen"), Node():
        pass


def test_node_returns_before_its_peers_have_started(free_port, tmp_path):
    ports = [free_port(), free_port()]
    peers = [f"127.0.0.1:{port}" for port in ports]
    with Node(id=1, raft_port=ports[0], initial_cluster=peers) as first:
        settings = {"id": 2, "kv_port": 0, "raft_port": ports[1], "initial_cluster": peers, "linger_seconds": 0}
        with Node(tmp_path, **settings) as second:
            client_of(second).put("key", "value")
            pid = second.pid
            client_of(first).leave(2)
            assert "node 2 was removed" in str(error_of(second))
            wait_for_end(pid)
            with pytest.raises(DataDirectoryError, match="node 2 was removed"), Node(tmp_path, **settings):
                pass
        assert client_of(first).get("key") == b"value"


def test_later_refusal_is_raised_and_ends_the_restarts(caplog, free_port):
    port = free_port()
    with Node(id=2, peer_raft_address=f"127.0.0.1:{port}") as second, Node(kv_port=port):
        assert isinstance(error_of(second), JoinRefused)
        wait_until(lambda: "node is down" in caplog.text, "the failure is logged", PATIENT_SECONDS)
        assert second.log_file.read_text().count("asking to join") == 1
        with pytest.raises(JoinRefused, match="not its KV address"):
            second.client()


def test_arguments_override_the_config_file(tmp_path):
    (tmp_path / "node.toml").write_text('address = "127.0.0.1"\nid = 7\nauto-tls = true\n')
    with Node(config=tmp_path / "node.toml", auto_tls=False) as node:
        assert node.endpoint.startswith("127.0.0.1:")
        assert client_of(node).status().members[0].node_id == 7


def test_long_log_is_rotated():
    with Node() as node:
        os.truncate(node.log_file, 9 << 20)
        wait_until(lambda: node.log_file.stat().st_size < 1 << 20, "the log is short", PATIENT_SECONDS)
        assert node.log_file.with_suffix(".1").stat().st_size >= 9 << 20


def test_taken_port_raises_the_nodes_message():
    with socket.create_server(("127.0.0.1", 0)) as other, pytest.raises(AddressInUse, match="in use by another"):
        Node(kv_port=other.getsockname()[1])


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({"kv_prot": 1}, "no setting kv_prot: did you mean kv_port"),
        ({"lease_reads": "no"}, "expected True or False"),
        ({"linger_seconds": -1}, "expected a finite, non-negative number of seconds"),
        ({"data_directory": ""}, "data_directory is empty"),
        ({"id": 0}, "'0' is not a node id"),
    ],
)
def test_wrong_setting_is_named(arguments, message):
    with pytest.raises(ConfigurationError, match=message):
        Node(**arguments)


@pytest.mark.parametrize(
    ("make", "arguments", "message"),
    [
        (Node, {"data-directory": "data"}, "data-directory would be ignored"),
        (Node, {"kv-port": 1, "kv_port": 0}, "kv_port is given twice"),
        (Cluster, {"data_directory": "data"}, "data_directory would be ignored"),
        (Cluster, {"kv_port": 1}, "kv_port would be ignored"),
    ],
)
def test_setting_without_effect_is_rejected(make, arguments, message):
    with pytest.raises(ConfigurationError, match=message):
        make(**arguments).close()


def test_file_in_place_of_the_directory_is_named(tmp_path):
    (tmp_path / "file").touch()
    with pytest.raises(DataDirectoryError, match=str(tmp_path / "file")):
        Node(tmp_path / "file")
