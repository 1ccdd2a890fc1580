#!/usr/bin/env bash
# Boots hostNUMBER.example inside the virtual machine: systemd_host.sh NUMBER.
# A host is a container with its own systemd, address and copy-on-write view of the machine's files.
# The bridge "hosts" connects them.
set -euo pipefail
name=host$1
layers=/run/hosts/$name

ip netns add "$name"
ip link add "$name" up master hosts type veth peer eth0 netns "$name"
ip -netns "$name" -batch - <<END
address add 192.0.2.$1/24 dev eth0
link set eth0 up
link set lo up
END

mkdir -p "$layers"/{upper,work,root} "/srv/$name"
mount -t overlay -o "lowerdir=/,upperdir=$layers/upper,workdir=$layers/work" overlay "$layers/root"
cd "$layers/root"
echo "$name" > etc/hostname
systemd-id128 new > etc/machine-id
for each in {1..5}; do echo "192.0.2.$each host$each.example"; done >> etc/hosts
# Processes start slowly here, so a boot or a reload runs only those that it needs.
find usr/lib/systemd/system-generators -type f ! -name systemd-fstab-generator -delete
find usr/lib/systemd/system/{sysinit,multi-user,sockets}.target.wants etc/systemd/system/*.wants -type l \
    ! -name 'systemd-journald*' ! -name 'dbus.*' -delete

# The data is on ext4, where systemd maps the owners of a dynamic user's files as on a real host.
systemd-run --quiet --unit "$name" --service-type notify --property Delegate=yes \
    systemd-nspawn --quiet --boot --keep-unit --register no --notify-ready yes --machine "$name" --directory "$PWD" \
    --network-namespace-path "/run/netns/$name" --bind "/srv/$name:/var/lib" systemd.show_status=no
pgrep --parent "$(systemctl show --value --property MainPID "$name")" > "$layers/pid"
