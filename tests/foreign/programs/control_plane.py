"""A kube-apiserver and the three members of its store, with kubeadm's flags for them, and a client of its objects."""

import json
import shutil
import ssl
from collections.abc import Callable
from contextlib import ExitStack, suppress
from http.client import HTTPException
from itertools import count
from pathlib import Path
from typing import Any, NamedTuple

import grpc

from meteora.client import TlsConfig
from meteora.pb.etcd import rpc_pb2 as pb
from tests.certificates import Authority
from tests.cluster.processes import CHANNEL_OPTIONS
from tests.cluster.swapping import Member
from tests.etcd.real_etcd import etcd_version
from tests.foreign.programs.installed import installed
from tests.foreign.programs.running import Http, repeating, start, wait_for

PAGE_OBJECTS = 7


class KubeadmMember(Member):
    scheme = "https"

    def __init__(self, folder: Path, name: str, free_port: Callable[[], int], authority: Authority) -> None:
        super().__init__(folder, name, free_port)
        for prefix in ("", "peer-"):
            pair = authority.issue(prefix + name, common_name=name)
            self.options += [f"--{prefix}cert-file={pair.cert}", f"--{prefix}key-file={pair.key}"]
            self.options += [f"--{prefix}trusted-ca-file={authority.ca}", f"--{prefix}client-cert-auth=true"]
        self.options += [f"--listen-metrics-urls=http://127.0.0.1:{free_port()}", "--snapshot-count=10000"]
        if etcd_version() >= (3, 6):
            self.options += ["--feature-gates=InitialCorruptCheck=true", "--watch-progress-notify-interval=5s"]
        else:
            self.options += ["--experimental-initial-corrupt-check", "--experimental-watch-progress-notify-interval=5s"]
        client = authority.issue(f"healthcheck-{name}", common_name="kube-etcd-healthcheck-client")
        self.tls = TlsConfig(ca_file=authority.ca, cert_file=client.cert, key_file=client.key)
        self.client_options = [f"--cacert={authority.ca}", f"--cert={client.cert}", f"--key={client.key}"]
        self._credentials = grpc.ssl_channel_credentials(*map(Path.read_bytes, (authority.ca, client.key, client.cert)))

    def channel(self) -> grpc.Channel:
        return grpc.secure_channel(self.address, self._credentials, CHANNEL_OPTIONS)

    def leads(self) -> bool:
        status = self.insist("Maintenance.Status", pb.StatusRequest())
        return status.leader == status.header.member_id

    def end(self) -> None:
        self.process.kill()
        shutil.rmtree(self.directory, ignore_errors=True)  # etcd allocates 128 MB.


class ControlPlane:
    """The server has its usual cache for ConfigMaps, and none for Secrets: their lists and watches reach the store."""

    def __init__(self, stack: ExitStack, folder: Path, free_port: Callable[[], int], start_member: Callable) -> None:
        authority = Authority(folder / "certificates")
        self.members = [KubeadmMember(folder, name, free_port, authority) for name in "abc"]
        for member in self.members:
            stack.callback(member.end)
            start_member(member, self.members)
        for member in self.members:
            member.data()
        server = authority.issue("apiserver")
        client = authority.issue("apiserver-etcd-client", common_name="kube-apiserver-etcd-client")
        tls = ssl.create_default_context(cafile=authority.ca)
        tls.load_cert_chain(*authority.issue("admin", common_name="admin"))
        self.api = Http(free_port(), tls)
        flags = {
            "etcd-servers": ",".join(f"https://{member.address}" for member in self.members),
            "etcd-cafile": authority.ca,
            "etcd-certfile": client.cert,
            "etcd-keyfile": client.key,
            "watch-cache-sizes": "secrets#0",
            "bind-address": "127.0.0.1",
            "advertise-address": "127.0.0.1",
            "endpoint-reconciler-type": "none",  # The others refuse an address on the loopback.
            "secure-port": self.api.port,
            "tls-cert-file": server.cert,
            "tls-private-key-file": server.key,
            "client-ca-file": authority.ca,
            "anonymous-auth": "false",
            "service-account-issuer": f"https://{self.api.address}",
            "service-account-key-file": server.cert,
            "service-account-signing-key-file": server.key,
            "service-cluster-ip-range": "10.96.0.0/24",
        }
        command = [installed("kube-apiserver"), *(f"--{name}={value}" for name, value in flags.items())]
        self._server = start(stack, command, folder / "apiserver.log")
        wait_for(self.is_ready, "kube-apiserver is ready")
        self.api.call("POST", "/api/v1/namespaces", {"metadata": {"name": "shop"}})
        self.kinds = self.cached, self.uncached = Objects(self.api, "configmaps"), Objects(self.api, "secrets")
        stack.enter_context(repeating(self.cached.watch, self.uncached.watch))
        stack.callback(self._server.kill)  # This ends the streams of the watches.

    def is_ready(self) -> bool:
        assert self._server.is_running
        return self.api.is_ok("/readyz")

    def leader(self) -> KubeadmMember:
        return wait_for(lambda: next(filter(KubeadmMember.leads, self.members), None), "a member leads")


def version_of(item: Any) -> int:
    return int(item["metadata"]["resourceVersion"])


def name_of(item: Any) -> str:
    return item["metadata"]["name"]


class Event(NamedTuple):
    version: int
    type: str
    name: str


class Objects:
    """A client of one kind of objects. It watches as an informer does: it lists again only at status 410."""

    def __init__(self, api: Http, kind: str) -> None:
        self.prefix = f"/registry/{kind}/shop/"
        self.path = f"/api/v1/namespaces/shop/{kind}"
        self.created: list[Any] = []
        """The objects whose creation was acknowledged."""
        self.events: list[Event] = []
        self.gaps: list[range] = []
        """The versions that the watch has skipped at status 410."""
        self._api = api
        self._numbers = count()
        self._watched_version = version_of(self.page())

    def try_to_create(self) -> bool:
        body = {"metadata": {"name": f"item-{next(self._numbers):05}"}, "data": {"text": "abcd" * 500}}
        status, item = self._api.attempt("POST", self.path, body)
        if status == 201:
            self.created.append(item)
        else:
            print(f"POST {self.path}: {status} {item}")
        return status == 201

    def create(self, number: int) -> None:
        for _ in range(number):
            wait_for(self.try_to_create, f"an object is created in {self.path}")

    def page(self, token: str = "") -> Any:
        def attempt() -> Any:
            status, page = self._api.attempt("GET", f"{self.path}?limit={PAGE_OBJECTS}&continue={token}")
            assert status in (200, 429, 500, 504), page
            return status == 200 and page

        return wait_for(attempt, f"a page of {self.path}")

    def listed(self, first_page: Any = None) -> list[Any]:
        """Return the objects of all pages, in the form that a single object has."""
        pages = [first_page or self.page()]
        while token := pages[-1]["metadata"].get("continue"):
            pages.append(self.page(token))
        assert all(len(page["items"]) <= PAGE_OBJECTS for page in pages)
        kind = {"apiVersion": "v1", "kind": pages[0]["kind"].removesuffix("List")}
        return [item | kind for page in pages for item in page["items"]]

    def wait_for_watch(self) -> None:
        """Wait until the watch has reached the newest object."""
        newest = max(map(version_of, self.listed()))
        wait_for(lambda: self._watched_version >= newest, f"the watch of {self.path} reaches {newest}")

    def watch(self) -> None:
        """Record the events of one stream, which goes on where the previous one has ended."""
        with suppress(OSError, HTTPException), self._api.connection() as connection:
            connection.request("GET", f"{self.path}?watch=1&resourceVersion={self._watched_version}")
            for event in map(json.loads, connection.getresponse()):
                item = event.get("object", event)
                if item["kind"] == "Status":
                    print(f"watch of {self.path}: {item}")
                    if item["code"] == 410:
                        self.gaps.append(range(self._watched_version + 1, version_of(self.page()) + 1))
                        self._watched_version = self.gaps[-1].stop - 1
                    return
                self.events.append(Event(version_of(item), event["type"], name_of(item)))
                self._watched_version = version_of(item)
