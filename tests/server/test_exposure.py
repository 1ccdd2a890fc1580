"""A node that other hosts can use without a login or a certificate says so at its start."""

from dataclasses import replace

import pytest

from meteora.server.exposure import warn_of_open_ports
from tests.etcd.test_auth import Caller
from tests.polling import wait_until
from tests.server.served import config_of, served_cluster, served_node

KEYS, RAFT = "can read and change all keys", "can act as a member"


def warned(caplog):
    return {part: line.rpartition("at=")[2] for line in caplog.messages for part in (KEYS, RAFT) if part in line}


@pytest.fixture(scope="module")
def node(tmp_path_factory, free_port):
    with served_cluster(tmp_path_factory.mktemp("exposure"), free_port, 1) as cluster:
        yield cluster.leader


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        ({"address": "0.0.0.0"}, {KEYS: "0.0.0.0:1", RAFT: "0.0.0.0:2"}),
        ({"address": "[::1]"}, {}),
        ({"address": "localhost"}, {}),
        ({"address": "a", "auto_tls": True, "peer_auto_tls": True}, {KEYS: "a:1", RAFT: "a:2"}),
        ({"address": "a", "auto_tls": True, "trusted_ca_file": "ca"}, {RAFT: "a:2"}),
        ({"address": "a", "peer_cert_file": "c", "peer_trusted_ca_file": "ca"}, {KEYS: "a:1"}),
        ({"listen_client_urls": ("https://a:1", "http://a:3"), "trusted_ca_file": "ca"}, {KEYS: "a:3"}),
        ({"listen_client_http_urls": ("http://a:3",)}, {KEYS: "a:3"}),
        ({"listen_client_http_urls": ("http://a:3",), "no_http_api": True, "metrics_address": "a:4"}, {}),
    ],
)
def test_warning_names_the_open_addresses(node, caplog, settings, expected):
    config = replace(node.config, kv_port=1, raft_port=2, **settings)
    node.run(lambda server: warn_of_open_ports(config, server.node))
    assert warned(caplog) == expected


def test_start_warns_unless_auth_is_enabled(tmp_path, free_port, loop_thread, caplog):
    # Only the text of this address looks like another host's: it is 127.0.0.1.
    config = replace(config_of(tmp_path, free_port, 1), address="127.1", advertise_address="127.0.0.1")
    with served_node(loop_thread, config) as node:
        wait_until(lambda: KEYS in warned(caplog) and node.node.revision, "the node has warned")
        anybody = Caller(node)
        anybody.ask("UserAdd", name="root", password="secret")
        anybody.ask("UserGrantRole", user="root", role="root")
        anybody.ask("AuthEnable")
    caplog.clear()
    with served_node(loop_thread, config) as node:
        wait_until(lambda: node.node.leads, "the node leads")
    assert set(warned(caplog)) == {RAFT}
