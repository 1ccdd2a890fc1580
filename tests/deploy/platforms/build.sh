#!/usr/bin/env bash
# Builds one part of the virtual machine of `make test-deploy`: build.sh system|image|disk FOLDER. Needs root.
set -euo pipefail
mkdir -p "$2"
folder=$(realpath "$2")
cd "$(dirname "${BASH_SOURCE[0]}")/../../.."
tree=$folder/system

# Runs a command in the system's tree, without the host's variables for Python.
inside() {
    chroot "$tree" env -i PATH=/usr/sbin:/usr/bin "$@"
}

# debian TARGET PACKAGES: a small Debian, whose pip trusts the same CAs as the host.
debian() {
    mmdebstrap --quiet --variant=apt --include="ca-certificates passwd python3-venv $2" \
        --dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt='path-exclude=/usr/share/locale/*' \
        --customize-hook='upload /etc/ssl/certs/ca-certificates.crt /etc/host-ca.crt' \
        --customize-hook='printf "[global]\ncert = /etc/host-ca.crt\n" > "$1/etc/pip.conf"' \
        --customize-hook='rm "$1"/usr/lib/python3*/EXTERNALLY-MANAGED' \
        trixie "$1"
}

system() {
    rm -rf --one-file-system "$tree"
    debian "$tree" "user-mode-linux kmod socat systemd-sysv systemd-container dbus openssh-server procps iproute2 \
        iptables curl jq docker.io docker-cli docker-buildx docker-compose \
        containernetworking-plugins conntrack dnsmasq-base busybox-static"
    ln -s uml/modules "$tree/usr/lib/modules"
    printf '%s\n' overlay bridge veth ipv6 > "$tree/etc/modules-load.d/containers.conf"
    inside update-alternatives --quiet --set iptables /usr/sbin/iptables-legacy
    # The machine's only link ends in the network namespace of boot.sh, so root needs no password.
    cat > "$tree/etc/systemd/system/test-port.service" <<'UNIT'
[Unit]
ConditionVirtualization=!container
After=systemd-user-sessions.service

[Service]
ExecStartPre=ip address add 198.51.100.2/30 dev vec0
ExecStartPre=ip link set vec0 up
ExecStart=/usr/sbin/sshd -D -o PermitRootLogin=yes -o PermitEmptyPasswords=yes -o UsePAM=no -o MaxSessions=100
RuntimeDirectory=sshd

[Install]
WantedBy=multi-user.target
UNIT
    inside passwd --quiet --delete root
    inside systemctl --quiet enable test-port
    inside systemctl --quiet mask getty.target systemd-logind e2scrub_reap ldconfig
    # Each test starts the services that it needs.
    inside systemctl --quiet disable ssh docker.service docker.socket containerd apt-daily.timer apt-daily-upgrade.timer
    inside systemd-machine-id-setup
    echo machine > "$tree/etc/hostname"
    inside python3 -m venv /opt/meteora
}

# The host's engine builds on the real base image. Without one, Debian's Python stands in for it, so no registry is needed.
image() {
    rm -f "$folder/image.tar"
    if docker info >/dev/null 2>&1; then
        docker build --tag meteora-under-test .
        docker save --output "$folder/image.tar" meteora-under-test
        return
    fi
    local buildah=(buildah --root "$folder/storage" --runroot "$folder/storage/run" --storage-driver vfs)
    local base empty root
    base=docker.io/library/python:$(sed -n 's/^ARG PYTHON_TAG=//p' Dockerfile)
    if ! "${buildah[@]}" inspect --type image "$base" >/dev/null 2>&1; then
        empty=$("${buildah[@]}" from scratch)
        root=$("${buildah[@]}" mount "$empty")
        debian "$root" "python3-pip python3-dev python-is-python3"
        # The real image has only pip, which can't replace Debian's packages.
        rm -r "${root:?}"/usr/lib/python3/dist-packages/{packaging,wheel}*
        "${buildah[@]}" config --env PATH=/usr/local/bin:/usr/sbin:/usr/bin --label base=stand-in "$empty"
        "${buildah[@]}" commit --quiet --rm --format docker "$empty" "$base"
    fi
    "${buildah[@]}" build --isolation chroot --format docker --pull-never \
        --ulimit "nofile=$(ulimit -Hn):$(ulimit -Hn)" --ulimit nproc=4096:4096 \
        --tag "docker-archive:$folder/image.tar:meteora-under-test:latest" .
}

# The system, with the image, and with Meteora's sources installed in /opt/meteora.
disk() {
    rm -rf "$tree/usr/src/meteora" "$folder/disk.ext4"
    mkdir "$tree/usr/src/meteora"
    cp -r --parents pyproject.toml README.md LICENSE src tools/compile_modules.py "$tree/usr/src/meteora"
    cp /etc/hosts /etc/resolv.conf "$tree/etc"
    inside METEORA_COMPILE=0 /opt/meteora/bin/pip install --quiet --no-cache-dir /usr/src/meteora
    echo "127.0.0.1 localhost machine" > "$tree/etc/hosts"
    : > "$tree/etc/resolv.conf"
    ln -f "$folder/image.tar" "$tree/srv/image.tar"
    mkfs.ext4 -q -E lazy_itable_init=0 -d "$tree" "$folder/disk.ext4" 40G
}

"$1"
