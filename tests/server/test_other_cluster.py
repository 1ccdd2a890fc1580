"""Clients and nodes where two clusters meet."""

import asyncio
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from io import BytesIO

import grpc
import pytest

from meteora.client import AsyncClient, Client, Conflict, HistoryGone, NotApplied
from meteora.offline.restore import restore_backup, verify_backup
from meteora.pb import kv_pb2, raft_pb2
from tests.client.test_shared import add, before_first_commit
from tests.cluster.processes import meteora
from tests.polling import wait_until
from tests.server.served import CALL_SECONDS, refusal_of, served_cluster, served_node


@pytest.fixture
def cluster(tmp_path, free_port):
    with served_cluster(tmp_path, free_port, 3) as cluster:
        yield cluster


def endpoints_of(cluster):
    return ",".join(each.config.kv_address for each in cluster.nodes)


@contextmanager
def first_node_founds_again(cluster, tmp_path, free_port):
    """The node is back without its data, and the others can't call it."""
    first = cluster.nodes[0]
    first.end()
    config = replace(first.config, data_directory=tmp_path / "empty", raft_port=free_port())
    with served_node(first.thread, config) as founder:
        yield founder


def enable_auth(client):
    client.add_user("root", "password")
    client.grant_role("root", "root")
    client.enable_users()


def test_node_rejects_a_request_for_another_cluster(alone):
    request, metadata = kv_pb2.PutReq(key=b"foreign", value=b"x"), [("meteora-cluster", "0" * 16)]
    code, _, outcome = refusal_of(lambda: alone.kv.Put(request, timeout=CALL_SECONDS, metadata=metadata))
    assert (code, outcome, alone.get(b"foreign").value) == (grpc.StatusCode.UNAVAILABLE, "other-cluster", b"")


@pytest.mark.parametrize("login", [{}, {"username": "root", "password": "password"}], ids=["open", "auth"])
def test_no_client_is_served_by_a_second_founder(cluster, tmp_path, free_port, login):
    options = {"endpoints": endpoints_of(cluster), "timeout_seconds": 30, **login}
    with Client(**options) as running, Client(**options) as new, asyncio.Runner() as runner:
        if login:
            enable_auth(running)
        on_asyncio = AsyncClient(**options)
        running.put("key", "kept")
        runner.run(on_asyncio.get("key"))
        with first_node_founds_again(cluster, tmp_path, free_port):
            running.put("other", "kept")
            assert new.get("key") == new.get("other") == runner.run(on_asyncio.get("key")) == b"kept"
        runner.run(on_asyncio.close())


def test_auth_of_another_cluster_fails_no_request(cluster, tmp_path, free_port):
    with Client(endpoints_of(cluster), timeout_seconds=30) as client:
        client.put("key", "kept")
        with first_node_founds_again(cluster, tmp_path, free_port) as founder:
            with Client(founder.config.kv_address, timeout_seconds=30) as other:
                enable_auth(other)
            assert client.get("key") == b"kept"


def test_first_backup_comes_from_the_named_node(cluster):
    config = cluster.followers[0].config
    with Client(config.kv_address, timeout_seconds=30) as client:
        backup = BytesIO(b"".join(part.data for part in client.backup(serializable=True)))
    assert verify_backup(backup, lambda _: None).header.node_id == config.node_id


def test_status_names_the_endpoint_of_another_cluster(cluster, tmp_path, free_port):
    with first_node_founds_again(cluster, tmp_path, free_port) as founder:
        wait_until(lambda: any(each.node.leads for each in cluster.nodes[1:]), "the others have a leader")
        done = meteora("status", "-a", endpoints_of(cluster), "--timeout", "30")
    assert done.returncode == 3
    assert f"{founder.config.kv_address} belongs to another cluster" in done.stdout


def test_client_follows_a_restore_and_its_revisions_end(cluster, tmp_path):
    config = replace(cluster.nodes[0].config, data_directory=tmp_path / "restored")
    with Client(endpoints_of(cluster), timeout_seconds=30, username="root", password="password") as client:
        enable_auth(client)
        client.put("key", "saved")
        backup = BytesIO(b"".join(part.data for part in client.backup()))
        lost = client.put("key", "lost")
        for node in cluster.nodes:
            node.end()
        place = {"node_id": 1, "kv_address": config.kv_address, "raft_address": config.raft_address}
        restore_backup(backup, config.data_directory, on_progress=lambda _: None, **place)
        with served_node(cluster.nodes[0].thread, config):
            assert client.get("key") == b"saved"
            client.put("key", "new")
            with pytest.raises(Conflict):
                client.put("key", "stale", if_revision=lost)
            with pytest.raises(HistoryGone), client.watch("key", after=lost) as changes:
                next(changes)


def test_shared_state_commits_nothing_that_a_restore_lost(cluster, tmp_path, monkeypatch):
    config = replace(cluster.nodes[0].config, data_directory=tmp_path / "restored")
    place = {"node_id": 1, "kv_address": config.kv_address, "raft_address": config.raft_address}

    def restore(backup, stack):
        for node in cluster.nodes:
            node.end()
        restore_backup(backup, config.data_directory, on_progress=lambda _: None, **place)
        stack.enter_context(served_node(cluster.nodes[0].thread, config))

    async def scenario(stack):
        async with AsyncClient(endpoints_of(cluster), timeout_seconds=60) as client:
            await client.put("state/count", "1")
            backup = BytesIO(b"".join([part.data async for part in client.backup()]))
            await client.put("state/count", "100")
            async with client.shared("state/") as shared:
                before_first_commit(client, monkeypatch, lambda: asyncio.to_thread(restore, backup, stack))
                assert await shared.run(lambda state: add(state, amount=len(state))) == 2

    with ExitStack() as stack:
        asyncio.run(scenario(stack))


def test_shared_state_returns_nothing_of_a_replaced_cluster(tmp_path, free_port):
    ports = free_port(), free_port()
    with Client(f"127.0.0.1:{ports[1]}", timeout_seconds=60) as client, ExitStack() as stack:
        with served_cluster(tmp_path / "old", iter(ports).__next__, 1):
            client.put("state/count", "1")
            shared = stack.enter_context(client.shared("state/", timeout_seconds=0.5))
            # The mirror is slow to read the new cluster, whose revisions are lower.
            shared._here()._committer.mirror._load = asyncio.Event().wait
        with served_cluster(tmp_path / "new", iter(ports).__next__, 1):
            assert client.entry("state/count") is None
            with pytest.raises(NotApplied):
                shared.run(dict)


def test_founder_that_has_had_a_peer_ignores_other_clusters(cluster):
    async def is_stopped_by_a_call(server):
        server.node.inbox.called_by_other_cluster(5, 1)
        return server.node.failed.done()

    first = cluster.nodes[0]
    assert not first.run(is_stopped_by_a_call)
    for node_id in (2, 3):
        first.change(raft_pb2.RemoveNode, node_id)
    assert not first.run(is_stopped_by_a_call)
