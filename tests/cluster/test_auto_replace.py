"""With `--auto-replace`, a node that has lost its data takes the place of its former self."""

import shutil
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import pytest

from meteora.client import Client
from meteora.storage.identity import read_identity
from meteora.storage.promises_file import read_promises
from tests.cluster.load import Load, assert_kept
from tests.cluster.processes import ClusterProcesses, NodeProcess
from tests.cluster.secure import SecureCluster
from tests.cluster.test_divergence import forget_client, put_once
from tests.polling import wait_until

PATIENCE_SECONDS = 60.0
SOME_WRITES = 50


class Healing(ClusterProcesses):
    """Nodes that are started as on Kubernetes."""

    def arguments(self, number: int, folder: Path) -> list[str]:
        options = super().arguments(number, folder)
        if "-p" in options:
            del options[options.index("-p") : options.index("-p") + 2]
        peers = ",".join(f"127.0.0.1:{port}" for port in self.raft_ports)
        return [*options, "--initial-cluster", peers, "--auto-replace"]


class SecureHealing(Healing, SecureCluster):
    """The same with mutual TLS."""


def running(cluster: ClusterProcesses) -> Iterator[ClusterProcesses]:
    try:
        yield cluster.start()
        assert not any("Traceback" in node.output for node in cluster.nodes)
    finally:
        cluster.end()


@pytest.fixture
def healing(tmp_path: Path, free_port: Callable[[], int]) -> Iterator[ClusterProcesses]:
    """Three nodes with a heartbeat of 50 ms, which halves the wait for the former self's silence."""
    yield from running(Healing(tmp_path, [free_port() for _ in range(6)], "--heartbeat-seconds", "0.05"))


@pytest.fixture
def with_default_timers(tmp_path: Path, free_port: Callable[[], int]) -> Iterator[ClusterProcesses]:
    yield from running(Healing(tmp_path, [free_port() for _ in range(6)]))


@pytest.fixture
def secure(tmp_path: Path, free_port: Callable[[], int]) -> Iterator[ClusterProcesses]:
    yield from running(SecureHealing(tmp_path, [free_port() for _ in range(6)]))


def instance_of(node: NodeProcess) -> int:
    identity = read_identity(node.data_directory)
    assert identity is not None
    return identity.instance_id


def recorded_instance(cluster: ClusterProcesses, number: int) -> int:
    members = cluster.statuses()[cluster.leader()]["members"]
    return next(int(each["instanceId"]) for each in members if each["id"] == str(number))


def wipe(node: NodeProcess) -> None:
    node.kill()
    shutil.rmtree(node.data_directory)


def copy_of(node: NodeProcess) -> Path:
    """Kill a node, and return a copy of its directory."""
    node.kill()
    return shutil.copytree(node.data_directory, node.data_directory.with_name("copy"))


def put_back(node: NodeProcess, copy: Path) -> None:
    wipe(node)
    copy.rename(node.data_directory)


def wait_until_healed(cluster: ClusterProcesses, node: NodeProcess) -> None:
    node.wait_for_line("open to clients", PATIENCE_SECONDS)
    wait_until(cluster.is_whole, "three voters again", PATIENCE_SECONDS)


def wipe_in_turn(cluster: ClusterProcesses, count: int) -> None:
    cluster_id = cluster.statuses()[1]["clusterId"]
    with Load(cluster) as load:
        for turn in range(count):
            load.wait_for_writes(SOME_WRITES, PATIENCE_SECONDS)
            # Every other turn is the leader's.
            node = cluster.node(cluster.leader() if turn % 2 else turn // 2 % 3 + 1)
            wipe(node)
            wait_until_healed(cluster, node.start())
    assert_kept(cluster, load)
    assert {each["clusterId"] for each in cluster.statuses().values()} == {cluster_id}


def test_wipes_in_turn_lose_no_write(healing: ClusterProcesses) -> None:
    wipe_in_turn(healing, 3)


@pytest.mark.faults
@pytest.mark.timeout(1_200)
def test_thirty_wipes_in_turn_lose_no_write(with_default_timers: ClusterProcesses) -> None:
    wipe_in_turn(with_default_timers, 30)


def test_cluster_waits_after_two_wipes_at_once(healing: ClusterProcesses) -> None:
    first, second, third = healing.nodes
    with Client(healing.endpoints) as client:
        client.put("key", "value")
    second.kill()
    found_again = copy_of(first)
    wipe(first)
    wipe(second)
    for node in (first.start(), second.start()):
        node.wait_for_line("a majority of the members can't be reached", PATIENCE_SECONDS)
    assert list(healing.statuses()) == [3]
    assert [read_identity(each.data_directory).cluster_id for each in (first, second)] == [0, 0]
    put_back(first, found_again)
    first.start()
    wait_until_healed(healing, second)
    with Client(healing.endpoints[1:2]) as client:
        assert client.get("key") == b"value"
    assert third.is_running


def lose_the_log(directory: Path) -> None:
    shutil.rmtree(directory / "raft")


def garble_the_log(directory: Path) -> None:
    for segment in (directory / "raft").glob("*.segment"):
        with segment.open("r+b") as file:
            file.write(b"\xff" * 8_192)


def garble_the_state(directory: Path) -> None:
    for manifest in directory.glob("kv*/MANIFEST-*"):
        manifest.write_bytes(b"\xff" * 100)


def garble_the_identity(directory: Path) -> None:
    (directory / "identity").write_text("{")


def lose_the_identity(directory: Path) -> None:
    (directory / "identity").unlink()


@pytest.mark.parametrize(
    "damage", [lose_the_log, garble_the_log, garble_the_state, garble_the_identity, lose_the_identity]
)
def test_damaged_state_is_set_aside_and_replaced(healing: ClusterProcesses, damage: Callable[[Path], None]) -> None:
    node = healing.node(2)
    node.kill()
    former = instance_of(node)
    damage(node.data_directory)
    wait_until_healed(healing, node.start())
    (aside,) = node.data_directory.glob("damaged-*")
    assert list(aside.glob("kv*/CURRENT"))
    assert recorded_instance(healing, 2) == instance_of(node) != former


def test_running_node_replaces_itself_when_its_state_differs(healing: ClusterProcesses) -> None:
    put_once(healing.kv_ports[0], b"first")
    wait_until(healing.have_converged, "all have the write", PATIENCE_SECONDS)
    node = healing.node(2)
    node.stop()
    former = instance_of(node)
    forget_client(node)
    node.start().wait_until_serving()
    put_once(healing.kv_ports[0], b"first", retry=True)
    wait_until_healed(healing, node)
    assert recorded_instance(healing, 2) == instance_of(node) != former


def test_old_copy_is_set_aside_and_replaced(healing: ClusterProcesses) -> None:
    node = healing.node(2)
    copy, former = copy_of(node), instance_of(node)
    node.start().wait_until_serving()
    with Client(healing.endpoints) as client:
        client.put("key", "value")
        index = int(healing.statuses()[healing.leader()]["commitIndex"])
        peer = healing.node(1).data_directory
        wait_until(lambda: read_promises(peer).get(former, (0, 0))[1] >= index, "a peer knows", PATIENCE_SECONDS)
    put_back(node, copy)
    wait_until_healed(healing, node.start().wait_for_line("is an old copy"))
    assert recorded_instance(healing, 2) != former


def test_damaged_state_stays_in_place_without_a_majority(healing: ClusterProcesses) -> None:
    node = healing.node(2)
    node.kill()
    healing.node(3).kill()
    lose_the_log(node.data_directory)
    node.start().wait_for_line("a majority of the members can't be reached", PATIENCE_SECONDS)
    assert not list(node.data_directory.glob("damaged-*"))
    healing.node(3).start()
    wait_until_healed(healing, node)


@pytest.mark.parametrize("damage", [lambda _: None, lose_the_log], ids=["whole", "damaged"])
def test_replaced_instance_never_replaces_its_successor(
    healing: ClusterProcesses, damage: Callable[[Path], None]
) -> None:
    node = healing.node(2)
    old = copy_of(node)
    wipe(node)
    wait_until_healed(healing, node.start())
    successor = instance_of(node)
    put_back(node, old)
    damage(node.data_directory)
    assert node.start().wait(PATIENCE_SECONDS) == 1
    assert recorded_instance(healing, 2) == successor


def test_node_with_a_mistyped_id_replaces_nobody(
    healing: ClusterProcesses, tmp_path: Path, free_port: Callable[[], int]
) -> None:
    healing.node(1).kill()
    options = ["-a", "127.0.0.1", "-r", str(free_port()), "-k", str(free_port()), "-d", str(tmp_path / "new")]
    newcomer = NodeProcess([*options, "-p", f"127.0.0.1:{healing.raft_ports[1]}", "--auto-replace"], tmp_path / "log")
    assert newcomer.start().wait(PATIENCE_SECONDS) == 1
    assert recorded_instance(healing, 1) == instance_of(healing.node(1))


def enable_auth(client: Client) -> None:
    client.add_user("root", "secret")
    client.grant_role("root", "root")
    client.enable_users()


def test_auth_without_peer_certificates_removes_nobody(healing: ClusterProcesses) -> None:
    with Client(healing.endpoints) as client:
        enable_auth(client)
    node = healing.node(2)
    wipe(node)
    assert node.start().wait(PATIENCE_SECONDS) == 1
    assert "meteora leave -i 2; meteora add-member -i 2" in node.output_since_start
    with Client(healing.endpoints, username="root", password="secret") as root:
        assert len(root.status().members) == 3


def test_peer_certificate_lets_a_node_replace_itself(secure: SecureCluster) -> None:
    with Client(secure.endpoints, tls=secure.tls) as client:
        client.put("key", "value")
        enable_auth(client)
    node = secure.node(2)
    wipe(node)
    node.start().wait_for_line("open to clients", PATIENCE_SECONDS)
    with Client(secure.endpoints[1:2], tls=secure.tls, username="root", password="secret") as root:
        assert root.get("key") == b"value"


def test_every_restored_volume_advises_a_recovery(healing: ClusterProcesses) -> None:
    """A backup tool copies the volumes one after another, and restores all of them."""
    copies = []
    for node in healing.nodes:
        with Client(healing.endpoints, timeout_seconds=PATIENCE_SECONDS) as client:
            client.put("last", str(len(copies)))
        wait_until(healing.have_converged, "all have the write", PATIENCE_SECONDS)
        index = int(healing.statuses()[1]["appliedIndex"])
        others = [instance_of(each) for each in healing.nodes if each is not node]
        wait_until(partial(knows_promises, node, others, index), "the node knows that", PATIENCE_SECONDS)
        copies.append(copy_of(node).rename(node.data_directory.with_name(f"volume-{len(copies)}")))
        node.start().wait_until_serving()
    healing.kill_all()
    for node, copy in zip(healing.nodes, copies, strict=True):
        put_back(node, copy)
    newest, old = healing.node(3), healing.node(1)
    newest.start().wait_until_serving()
    healing.node(2).arguments.remove("--auto-replace")
    for node in (old, healing.node(2)):
        node.start()
    for node in healing.nodes:
        node.wait_for_line("recover only the most up-to-date member", PATIENCE_SECONDS)
        assert "its log ends at entry" in node.output_since_start


def knows_promises(node: NodeProcess, instances: list[int], index: int) -> bool:
    known = read_promises(node.data_directory)
    return all(known.get(each, (0, 0))[1] >= index for each in instances)
