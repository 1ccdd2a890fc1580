#!/usr/bin/env bash
# Makes the virtual machine a node of Kubernetes: kubelet.sh ADDRESS KUBELET_PORT S3_PORT. Run it only in that machine.
set -euo pipefail
address=$1 kubelet_port=$2 s3_port=$3

# The pods share one bridge. On it they reach the DNS server, and the tunnel to the S3 server.
ip link add pods type bridge
ip link set pods address 02:00:00:00:00:01 up
ip address add "$address/24" dev pods
sysctl --quiet net.ipv4.conf.pods.route_localnet=1
iptables -t nat -A PREROUTING -d "$address" -p tcp --dport "$s3_port" -j DNAT --to-destination 127.0.0.1
mkdir -p /etc/cni/net.d
cat > /etc/cni/net.d/pods.conflist <<JSON
{"cniVersion": "1.0.0", "name": "pods", "plugins": [
    {"type": "bridge", "bridge": "pods", "ipam": {"type": "host-local", "subnet": "${address%.*}.0/24"}}
]}
JSON
touch /run/pod-names
dnsmasq --no-resolv --no-hosts --local=/#/ --addn-hosts=/run/pod-names --pid-file=/run/dnsmasq.pid

cat > /etc/containerd/config.toml <<TOML
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "registry.invalid/pause:1"
cni.bin_dir = "/usr/lib/cni"
TOML
systemctl start containerd

# Each pod needs a container that only holds its namespaces.
tar --create --file layer.tar --directory /usr/bin busybox
cat > pause.json <<JSON
{"architecture": "amd64", "os": "linux", "config": {"Entrypoint": ["/busybox", "sleep", "1000000"]},
 "rootfs": {"type": "layers", "diff_ids": ["sha256:$(sha256sum layer.tar | cut -d ' ' -f 1)"]}}
JSON
echo '[{"Config": "pause.json", "RepoTags": ["registry.invalid/pause:1"], "Layers": ["layer.tar"]}]' > manifest.json
tar --create manifest.json pause.json layer.tar | ctr --namespace k8s.io images import -

cat > kubelet.yaml <<YAML
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
address: 127.0.0.1
port: $kubelet_port
tlsCertFile: admin.pem
tlsPrivateKeyFile: admin.key
authentication: {x509: {clientCAFile: ca.pem}}
clusterDNS: [$address]
clusterDomain: cluster.local
runtimeRequestTimeout: 10m
makeIPTablesUtilChains: false
cgroupsPerQOS: false
enforceNodeAllocatable: []
localStorageCapacityIsolation: false
evictionHard: {memory.available: 10Mi}
YAML
# The kubelet needs fields that User-mode Linux leaves out.
printf '%s\t: %s\n' processor 0 'cpu MHz' 2400.000 'physical id' 0 'core id' 0 > cpuinfo
mount --bind cpuinfo /proc/cpuinfo
# By the name localhost, the API server finds the tunnel to this kubelet.
systemd-run --unit kubelet --same-dir --setenv GOGC=400 ./kubelet --config kubelet.yaml --kubeconfig kubeconfig \
    --hostname-override localhost --node-ip "$address" --housekeeping-interval 1m
