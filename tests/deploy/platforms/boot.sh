#!/usr/bin/env bash
# Boots the virtual machine, and connects stdin and stdout to its SSH server: boot.sh BUILT SCRATCH keep|forget.
# Run it as the first process of new namespaces for mounts, network and processes: then the machine ends with it.
set -euo pipefail
built=$1 scratch=$2 changes=$3
tree=$built/system

# The kernel is a program of the machine's own Debian, so it runs in that tree.
mount --rbind /dev "$tree/dev"
mount --types proc proc "$tree/proc"
mount --types tmpfs --options size=5G memory "$tree/tmp"
mount --bind "$built" "$tree/mnt"
mount --bind "$scratch" "$tree/media"
inside=(chroot "$tree" env -i PATH=/usr/sbin:/usr/bin HOME=/tmp TMPDIR=/tmp)

# The machine drops packets that hold several segments.
"${inside[@]}" ip -batch - <<END
tuntap add machine mode tap
address add 198.51.100.1/30 dev machine
link set machine gso_max_segs 1 up
END

disk=/mnt/disk.ext4
[[ $changes == keep ]] || disk=/media/changes,$disk
# The kernel signals its whole process group when it ends.
"${inside[@]}" setsid --wait linux.uml mem=4G "ubd0=$disk" root=/dev/ubda rw quiet vec0:transport=tap,ifname=machine \
    con=null con0=null,fd:1 ssl=null < /dev/null &> "$scratch/console" &
"${inside[@]}" socat STDIO TCP:198.51.100.2:22,nodelay,retry=300 <&0 &
wait -n
