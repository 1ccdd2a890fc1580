"""Two members of Patroni with synchronous replication, on three nodes with mutual TLS."""

import json
import os
import secrets
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from itertools import count
from pathlib import Path

import pytest

from meteora.client import Client
from meteora.embedded.process import stop_all
from tests.cluster.secure import SecureCluster
from tests.foreign.programs.installed import ENVIRONMENT, installed
from tests.foreign.programs.running import PATIENCE_SECONDS, Http, kill_with_children, repeating, start, wait_for
from tests.mishaps.hosts import AS_USER, USER

pytestmark = pytest.mark.timeout(900)

LEASE_SECONDS = 30
PASSWORD = secrets.token_hex()

READS_ALL = ("--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search", "--securebits=+no_setuid_fixup")
AS_OWNER = (*AS_USER, *READS_ALL) if os.geteuid() == 0 else ()
"""PostgreSQL refuses root. Its user must read Python, this clone and pytest's folder, which may be private to root."""


class Host:
    """One Patroni and its PostgreSQL."""

    def __init__(self, stack: ExitStack, folder: Path, free_port: Callable[[], int], cluster: SecureCluster) -> None:
        self.name = folder.name
        self.api = Http(free_port())
        self._address = f"127.0.0.1:{free_port()}"
        self._data = folder / "data"
        folder.mkdir()
        if AS_OWNER:
            os.chown(folder, USER, USER)
        tls = {"cacert": cluster.authority.ca, "cert": cluster.client.cert, "key": cluster.client.key}
        timers = {"ttl": LEASE_SECONDS, "loop_wait": 2, "retry_timeout": 14}
        settings = {
            "scope": "shop",
            "name": self.name,
            "etcd3": {"hosts": cluster.endpoints, "protocol": "https", **tls},
            "restapi": {"listen": self.api.address, "connect_address": self.api.address},
            "watchdog": {"mode": "off"},
            "bootstrap": {"dcs": {**timers, "synchronous_mode": True}, "initdb": ["data-checksums", "no-sync"]},
            "postgresql": {
                "listen": self._address,
                "connect_address": self._address,
                "bin_dir": Path(installed("postgres")).parent,
                "data_dir": self._data,
                "pgpass": folder / "pgpass",
                "use_pg_rewind": True,
                "basebackup": ["no-sync", {"checkpoint": "fast"}],
                "authentication": {
                    "superuser": {"username": "postgres", "password": PASSWORD},
                    "replication": {"username": "replicator", "password": PASSWORD},
                },
                "pg_hba": ["host all,replication all 127.0.0.1/32 scram-sha-256"],
                "parameters": {"unix_socket_directories": "", "scram_iterations": 1, "fsync": "off"},
            },
        }
        (folder / "patroni.yml").write_text(json.dumps(settings, default=str))
        stack.callback(shutil.rmtree, self._data, ignore_errors=True)
        self.patroni = start(stack, [*AS_OWNER, installed("patroni"), "patroni.yml"], folder / "patroni.log")
        stack.callback(self.crash)
        stack.callback(stop_all, [self.patroni])

    def crash(self) -> None:
        """End both programs, so that neither gives up the leader's key."""
        kill_with_children(self.patroni)
        command = [*AS_OWNER, installed("pg_ctl"), "stop", "--mode=immediate", f"--pgdata={self._data}"]
        subprocess.run(command, env=ENVIRONMENT, capture_output=True, check=False)

    def sql(self, statement: str) -> list[str]:
        """Return the lines of the result; none after an error or a warning."""
        command = [installed("psql"), f"postgresql://postgres@{self._address}?gssencmode=disable", "-XAtc", statement]
        variables = ENVIRONMENT | {"PGPASSWORD": PASSWORD}
        done = subprocess.run(command, env=variables, capture_output=True, timeout=PATIENCE_SECONDS, check=False)
        return [] if done.stderr else done.stdout.decode().splitlines()

    def is_primary(self) -> bool:
        return self.sql("SELECT pg_is_in_recovery()") == ["f"]

    def wait_for_role(self, role: str) -> None:
        wait_for(lambda: self.api.is_ok(f"/{role}") or not self.patroni.is_running, f"{self.name} is {role}")
        assert self.patroni.is_running


@pytest.fixture
def hosts(stack, tmp_path, free_port, cluster) -> tuple[Host, Host]:
    """The primary and its standby."""
    primary = Host(stack, tmp_path / "first", free_port, cluster)
    primary.wait_for_role("primary")
    assert primary.sql("CREATE TABLE orders (number integer)")
    standby = Host(stack, tmp_path / "second", free_port, cluster)
    standby.wait_for_role("synchronous")
    return primary, standby


@contextmanager
def checked_writes(first: Host, second: Host) -> Iterator[None]:
    """Insert rows before, in and after the block. Fail at two primaries, or if a host lacks a committed row."""
    committed, numbers = set(), map(str, count())

    def insert() -> None:
        for host, number in zip((first, second), numbers, strict=False):
            if host.sql(f"INSERT INTO orders VALUES ({number})"):
                committed.add(number)

    def check_roles() -> None:
        # The third query rules out that the role has moved between the other two.
        assert not all(map(Host.is_primary, (first, second, first))), "two primaries"

    def wait_for_rows() -> None:
        enough = len(committed) + 5
        wait_for(lambda: len(committed) >= enough, "rows are committed")

    with repeating(insert, check_roles):
        wait_for_rows()
        yield
        wait_for_rows()
    query = "SELECT number FROM orders"
    wait_for(lambda: all(committed <= set(each.sql(query)) for each in (first, second)), "both hosts have all rows")


def test_standby_takes_over_from_a_dead_primary(hosts):
    old, new = hosts
    with checked_writes(*hosts):
        old.crash()
        new.wait_for_role("primary")
        old.patroni.start()
        old.wait_for_role("synchronous")


def test_switchover_exchanges_the_roles(hosts):
    old, new = hosts
    with checked_writes(*hosts):
        # Patroni answers 503 if a switchover is slow, so only the roles count.
        print(old.api.attempt("POST", "/switchover", {"leader": old.name, "candidate": new.name}))
        new.wait_for_role("primary")
        old.wait_for_role("synchronous")


def test_primary_outlasts_the_leader_of_the_store(hosts, cluster):
    primary, _ = hosts
    with checked_writes(*hosts), Client(cluster.endpoints, tls=cluster.tls, timeout_seconds=PATIENCE_SECONDS) as client:
        key, (started,) = client.entry("/service/shop/leader"), primary.sql("SELECT pg_postmaster_start_time()")
        cluster.node(cluster.leader()).kill()
        cluster.leader()
        time.sleep(LEASE_SECONDS + 5)  # A lease without renewals runs out.

        assert client.entry(key.key) == key
        assert primary.sql("SELECT pg_postmaster_start_time()") == [started], "a demotion has restarted PostgreSQL"
