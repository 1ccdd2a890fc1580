"""Whole nodes with TLS on both ports, and our own clients; in `tests/cluster/test_tls.py` they are processes."""

import asyncio
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from meteora.client import AsyncClient, Client, TlsConfig
from meteora.config import NodeConfig
from meteora.errors import ConfigurationError, NotApplied
from meteora.server.assembly import Server
from meteora.tls import Refusal, self_signed
from tests.certificates import LONG_AGO, YESTERDAY, Authority, Pair
from tests.polling import wait_until
from tests.server.served import PATIENCE_SECONDS, LoopThread, ServedCluster, config_of, served_cluster


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("authority"))


@pytest.fixture(scope="module")
def secure(
    tmp_path_factory: pytest.TempPathFactory, free_port: Callable[[], int], authority: Authority
) -> Iterator[ServedCluster]:
    """Three voters that speak TLS only, and ask everybody for a certificate."""
    with served_cluster(tmp_path_factory.mktemp("three"), free_port, 3, **settings(authority)) as cluster:
        yield cluster


def settings(authority: Authority) -> dict[str, Any]:
    kv, peer = authority.issue("kv"), authority.issue("peer", "node", "127.0.0.1")
    return {
        "cert_file": kv.cert,
        "key_file": kv.key,
        "trusted_ca_file": authority.ca,
        "client_cert_auth": True,
        "peer_cert_file": peer.cert,
        "peer_key_file": peer.key,
        "peer_trusted_ca_file": authority.ca,
        "peer_allowed_names": ("node",),
    }


def tls_of(authority: Authority, **others: Any) -> TlsConfig:
    pair = authority.issue("client", "client")
    return TlsConfig(**{"ca_file": authority.ca, "cert_file": pair.cert, "key_file": pair.key, **others})


def endpoints(cluster: ServedCluster) -> list[str]:
    return [node.config.kv_address for node in cluster.nodes]


def test_the_blocking_client_is_served_by_any_node(secure: ServedCluster, authority: Authority) -> None:
    for endpoint in endpoints(secure):
        with Client(endpoint, tls=tls_of(authority)) as client:
            client.put("key", endpoint)
            assert client.get("key") == endpoint.encode()
            assert len(client.status().members) == 3


def test_client_may_trust_the_certificate_of_a_node_itself(secure: ServedCluster, authority: Authority) -> None:
    node = secure.nodes[0].config
    with Client(node.kv_address, tls=tls_of(authority, ca_file=node.cert_file)) as client:
        assert client.get("none") is None


def test_the_client_for_asyncio_is_served_too(secure: ServedCluster, authority: Authority) -> None:
    async def story() -> list[bytes | None]:
        async with AsyncClient(endpoints(secure), tls=tls_of(authority)) as client:
            await asyncio.gather(*(client.put(f"a{each}", f"{each}") for each in range(50)))
            return await asyncio.gather(*(client.get(f"a{each}") for each in range(50)))

    assert asyncio.run(story()) == [b"%d" % each for each in range(50)]


def test_a_change_of_the_leader_is_passed_on_by_tls(secure: ServedCluster, authority: Authority) -> None:
    successor, asked = secure.followers
    with Client(asked.config.kv_address, tls=tls_of(authority)) as client:
        client.transfer(successor.config.node_id)
    wait_until(lambda: successor.node.leads, "the successor leads")


def get_and_close(client: Client | AsyncClient) -> bytes | None:
    async def get() -> bytes | None:
        async with client:
            return await client.get("none")

    if isinstance(client, AsyncClient):
        return asyncio.run(get())
    with client:
        return client.get("none")


@pytest.mark.parametrize("kind", [Client, AsyncClient])
def test_client_outlives_its_certificate(secure: ServedCluster, authority: Authority, kind: type) -> None:
    pair = authority.issue("renewed", not_before=LONG_AGO, not_after=YESTERDAY)
    client = kind(endpoints(secure)[0], tls=tls_of(authority, cert_file=pair.cert, key_file=pair.key))
    authority.issue("renewed")
    assert get_and_close(client) is None


@pytest.mark.parametrize("kind", [Client, AsyncClient])
def test_client_outlives_its_ca(secure: ServedCluster, authority: Authority, kind: type, tmp_path: Path) -> None:
    former = Authority(tmp_path)
    client = kind(endpoints(secure)[0], tls=tls_of(authority, ca_file=former.ca))
    former.ca.write_bytes(authority.ca.read_bytes())
    assert get_and_close(client) is None


@pytest.mark.parametrize("kind", [Client, AsyncClient])
def test_client_keeps_a_certificate_that_works(secure: ServedCluster, authority: Authority, kind: type) -> None:
    client = kind(endpoints(secure)[0], tls=tls_of(authority))
    authority.issue("client", not_before=LONG_AGO, not_after=YESTERDAY)
    assert get_and_close(client) is None


def mistake(cluster: ServedCluster, tls: TlsConfig | None) -> str:
    """Return what a client says of TLS that doesn't fit."""
    with (
        Client(endpoints(cluster)[0], tls=tls, timeout_seconds=30.0) as client,
        pytest.raises(NotApplied) as refused,
    ):
        client.put("key", "value")
    assert "no node can serve the put" in str(refused.value)
    return str(refused.value)


@pytest.mark.parametrize(
    ("others", "reason"),
    [
        ({"cert_file": None, "key_file": None}, ""),
        ({"server_name": "other.example"}, "its certificate is for another host"),
        ({"ca_file": None}, "its certificate is not accepted"),
    ],
    ids=["no certificate", "another name", "another authority"],
)
def test_who_is_refused_or_refuses_is_told_why(
    secure: ServedCluster, authority: Authority, others: dict[str, Any], reason: str
) -> None:
    assert f"can't connect: {reason}" in mistake(secure, tls_of(authority, **others))


def test_who_speaks_no_tls_is_not_served(secure: ServedCluster) -> None:
    assert "can't connect" in mistake(secure, None)


def test_what_became_of_handshakes_can_be_exported(secure: ServedCluster, authority: Authority) -> None:
    node = secure.nodes[1]
    with (
        Client(
            node.config.kv_address, tls=tls_of(authority, cert_file=None, key_file=None), timeout_seconds=0.5
        ) as client,
        pytest.raises(NotApplied),
    ):
        client.get("key")
    kv, raft = node._server.tls.kv, node._server.tls.raft
    assert kv is not None
    assert raft is not None
    assert kv.counters.expires_at is not None
    assert kv.counters.refused[Refusal.NO_CERTIFICATE] > 0
    assert raft.counters.handshakes > 0


# Nodes that are not let in


class Newcomer:
    """A node that would join, with settings that differ from those of the others."""

    def __init__(self, thread: LoopThread, caplog: pytest.LogCaptureFixture, config: NodeConfig) -> None:
        self._thread = thread
        self._caplog = caplog
        self._config = config

    def cause(self, **changes: Any) -> str:
        """Why it can't join, by its log; it is stopped then."""
        self._thread.run(self._try_to_start(Server(replace(self._config, **changes))))
        return self._causes()[0]

    async def _try_to_start(self, server: Server) -> None:
        starting = asyncio.create_task(server.start())
        try:
            async with asyncio.timeout(PATIENCE_SECONDS):
                while not self._causes():
                    await asyncio.sleep(0.01)
        finally:
            starting.cancel()
            await asyncio.wait([starting])

    def _causes(self) -> list[str]:
        return [each.getMessage() for each in self._caplog.records if "can't join yet" in each.getMessage()]


@pytest.fixture
def newcomer(
    secure: ServedCluster,
    authority: Authority,
    tmp_path: Path,
    loop_thread: LoopThread,
    caplog: pytest.LogCaptureFixture,
) -> Newcomer:
    config = replace(
        secure.nodes[0].config,
        node_id=4,
        raft_port=0,
        kv_port=0,
        data_directory=tmp_path / "newcomer",
        peer_raft_address=secure.nodes[0].config.raft_address,
    )
    return Newcomer(loop_thread, caplog, config)


def peer_pair(pair: Pair) -> dict[str, Path]:
    return {"peer_cert_file": pair.cert, "peer_key_file": pair.key}


def test_a_node_that_speaks_in_the_clear_does_not_join(newcomer: Newcomer) -> None:
    cause = newcomer.cause(peer_cert_file=None, peer_key_file=None, peer_trusted_ca_file=None, peer_allowed_names=())
    assert "this port speaks TLS only" in cause


def test_a_node_that_does_not_trust_the_members_does_not_join(newcomer: Newcomer) -> None:
    cause = newcomer.cause(peer_allowed_names=("other",))
    assert "the names in its certificate are not among --peer-allowed-names: node, 127.0.0.1" in cause


def test_a_node_that_is_not_on_the_list_does_not_join(newcomer: Newcomer, authority: Authority) -> None:
    cause = newcomer.cause(**peer_pair(authority.issue("stranger", "127.0.0.1", "node9")))
    assert "the names in this certificate are not allowed here: 127.0.0.1, node9" in cause


def test_a_node_of_another_authority_does_not_join(newcomer: Newcomer, authority: Authority, tmp_path: Path) -> None:
    foreign = Authority(tmp_path / "foreign").issue("peer", "node", "127.0.0.1")
    cause = newcomer.cause(**peer_pair(foreign))
    assert "the other end rejected this certificate: unknown ca" in cause or "the connection was lost" in cause


def test_members_of_another_authority_are_not_joined(newcomer: Newcomer, tmp_path: Path) -> None:
    foreign = Authority(tmp_path / "foreign")
    pair = foreign.issue("peer", "node", "127.0.0.1")
    assert "its certificate is not accepted" in newcomer.cause(**peer_pair(pair), peer_trusted_ca_file=foreign.ca)


def test_certificates_that_can_not_be_used_keep_a_node_from_starting(
    authority: Authority, tmp_path: Path, free_port: Callable[[], int], loop_thread: LoopThread
) -> None:
    own = {**settings(authority), "key_file": authority.issue("other").key}
    config = config_of(tmp_path, free_port, 1, **own)
    with pytest.raises(ConfigurationError, match=r"--key-file .*other.key does not belong to --cert-file .*kv.pem"):
        loop_thread.run(Server(config).start())


# For a first try


def test_a_node_can_make_certificates_by_itself(tmp_path: Path, free_port: Callable[[], int]) -> None:
    with served_cluster(tmp_path, free_port, 2, auto_tls=True, peer_auto_tls=True) as cluster:
        node = cluster.nodes[1]
        ca = node.config.data_directory / "auto-tls" / "kv-cert.pem"
        with Client(f"https://{node.config.kv_address}", tls=TlsConfig(ca_file=ca)) as client:
            client.put("key", "value")
            assert client.get("key") == b"value"


def test_own_certificates_are_renewed_under_clients_and_peers(
    tmp_path: Path, free_port: Callable[[], int], monkeypatch: pytest.MonkeyPatch
) -> None:
    # Those that are made now are to be replaced at once.
    monkeypatch.setattr(self_signed, "VALIDITY", self_signed.RENEWAL)
    with served_cluster(tmp_path, free_port, 2, auto_tls=True, peer_auto_tls=True) as cluster:
        own = [certificates for node in cluster.nodes for certificates in node.tls.certificates]
        assert len(own) == 4
        address = cluster.nodes[0].config.kv_address
        known = tmp_path / "known.pem"
        known.write_bytes(own[0].current.cert_pem)
        monkeypatch.undo()
        wait_until(
            lambda: all(self_signed.is_fresh(each.current.starts_at, each.current.expires_at) for each in own),
            "every certificate is renewed",
        )
        with Client(f"https://{address}", tls=TlsConfig(ca_file=known)) as client:
            client.put("key", "value")
