"""A Kubernetes cluster: the kubelet runs in the virtual machine, and the control plane on the loopback."""

import json
import os
import ssl
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

from tests.certificates import Authority
from tests.deploy.platforms.machine import Shell, virtual_machine
from tests.foreign.programs.running import Http, repeating, start, wait_for
from tests.house.source import ROOT

PROGRAMS = ROOT / "build" / "kubernetes" / "bin"

MACHINE_ADDRESS = "10.88.0.1"
"""The machine's address for its pods."""

_VOLUMES = 30
_CONTROLLERS = (
    "statefulset,deployment,replicaset,job,cronjob,disruption,endpointslice,garbagecollector,namespace,serviceaccount,"
    "persistentvolume-binder,pvc-protection,pv-protection"
)


class Kubernetes(NamedTuple):
    folder: Path
    operator: Shell
    """A shell in that folder, whose kubectl knows only this cluster."""
    machine: Shell


@contextmanager
def kubernetes(folder: Path, free_port: Callable[[], int], s3_port: int) -> Iterator[Kubernetes]:
    """Start the cluster. Its pods reach this host's `s3_port` at `MACHINE_ADDRESS`."""
    with ExitStack() as stack:
        api, kubelet_port = _control_plane(stack, folder, free_port), free_port()
        ways = (("-R", api.port), ("-R", s3_port), ("-L", kubelet_port))
        machine = stack.enter_context(
            virtual_machine(*(f"{way}127.0.0.1:{port}:127.0.0.1:{port}" for way, port in ways))
        )
        machine.receive(PROGRAMS, "kubelet")
        machine.receive(folder, "kubeconfig", "ca.pem", "admin.pem", "admin.key")
        machine.receive(Path(__file__).parent, "kubelet.sh")
        machine.run(f"bash kubelet.sh {MACHINE_ADDRESS} {kubelet_port} {s3_port}")
        _add_volumes(api, machine)
        stack.enter_context(repeating(_Names(api, machine).publish, pause_seconds=1))
        variables = (f"PATH={PROGRAMS}:{os.environ['PATH']}", f"HOME={folder}", f"KUBECONFIG={folder}/kubeconfig")
        operator = Shell(
            ["env", "--ignore-environment", f"--chdir={folder}", *variables, "MOUNT_SECONDS=40", "sh", "-c"]
        )
        operator.wait_for("kubectl wait node/localhost --for=condition=Ready")
        yield Kubernetes(folder, operator, machine)


def _control_plane(stack: ExitStack, folder: Path, free_port: Callable[[], int]) -> Http:
    """Start the API server on a Meteora node, the controllers and the scheduler. All share one certificate."""

    def run(program: str, *flags: str) -> None:
        start(stack, [str(PROGRAMS / program), *flags], folder / f"{program}.log")

    authority = Authority(folder)
    cert, key = authority.issue("admin", common_name="admin")
    tls = ssl.create_default_context(cafile=authority.ca)
    tls.load_cert_chain(cert, key)
    api, store_port = Http(free_port(), tls), free_port()
    server = {"server": f"https://{api.address}", "certificate-authority": authority.ca.name}
    config = {
        "clusters": [{"name": "test", "cluster": server}],
        "users": [{"name": "test", "user": {"client-certificate": cert.name, "client-key": key.name}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "current-context": "test",
    }
    (folder / "kubeconfig").write_text(json.dumps(config))
    store = f"start -a 127.0.0.1 -k {store_port} -r {free_port()} -d store --watch-progress-seconds 5"
    start(stack, [sys.executable, "-m", "meteora", *store.split()], folder / "store.log")
    run(
        "kube-apiserver",
        f"--etcd-servers=http://127.0.0.1:{store_port}",
        *("--bind-address=127.0.0.1", "--advertise-address=127.0.0.1", "--endpoint-reconciler-type=none"),
        *(f"--secure-port={api.port}", f"--tls-cert-file={cert}", f"--tls-private-key-file={key}"),
        *(f"--client-ca-file={authority.ca}", "--anonymous-auth=false"),
        *(f"--service-account-key-file={cert}", f"--service-account-signing-key-file={key}"),
        *(f"--service-account-issuer=https://{api.address}", "--service-cluster-ip-range=10.96.0.0/24"),
        *(f"--kubelet-client-certificate={cert}", f"--kubelet-client-key={key}"),
        *("--kubelet-preferred-address-types=Hostname", "--disable-admission-plugins=TaintNodesByCondition"),
    )
    wait_for(lambda: api.is_ok("/readyz"), "kube-apiserver is ready")
    common = ("--kubeconfig=kubeconfig", "--secure-port=0", "--leader-elect=false")
    run("kube-controller-manager", *common, f"--controllers={_CONTROLLERS}")
    run("kube-scheduler", *common)
    return api


def _add_volumes(api: Http, machine: Shell) -> None:
    """Add a default StorageClass of local volumes. Each begins as a new file system does: root's, with lost+found."""
    machine.run(f"mkdir -p -m 0700 /volumes/disk-{{1..{_VOLUMES}}}/lost+found")
    storage_class = {
        "metadata": {"name": "local", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}},
        "provisioner": "kubernetes.io/no-provisioner",
        "volumeBindingMode": "WaitForFirstConsumer",
    }
    api.call("POST", "/apis/storage.k8s.io/v1/storageclasses", storage_class)
    any_machine = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
    for number in range(1, _VOLUMES + 1):
        spec = {
            "storageClassName": "local",
            "capacity": {"storage": "50Gi"},
            "accessModes": ["ReadWriteOnce"],
            "persistentVolumeReclaimPolicy": "Delete",
            "local": {"path": f"/volumes/disk-{number}"},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [any_machine]}},
        }
        api.call("POST", "/api/v1/persistentvolumes", {"metadata": {"name": f"disk-{number}"}, "spec": spec})


class _Names:
    """A stand-in for CoreDNS and kube-proxy: dnsmasq resolves a service's name to its ready endpoints."""

    def __init__(self, api: Http, machine: Shell) -> None:
        self._api, self._machine, self._published = api, machine, ""

    def publish(self) -> None:
        hosts = "".join(sorted(self._lines()))
        if hosts != self._published:
            self._machine.run('cat > /run/pod-names; kill -HUP "$(< /run/dnsmasq.pid)"', hosts.encode())
            self._published = hosts

    def _lines(self) -> Iterator[str]:
        for each in self._api.call("GET", "/apis/discovery.k8s.io/v1/endpointslices")["items"]:
            metadata = each["metadata"]
            service = f"{metadata['labels']['kubernetes.io/service-name']}.{metadata['namespace']}.svc.cluster.local"
            for endpoint in each["endpoints"] or ():
                if endpoint["conditions"]["ready"]:
                    own = f"{endpoint['hostname']}.{service}" if "hostname" in endpoint else ""
                    yield f"{endpoint['addresses'][0]} {service} {own}\n"
