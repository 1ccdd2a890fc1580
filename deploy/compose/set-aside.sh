#!/usr/bin/env bash
# Stops nodes, and moves the data of each into .old-TIME in its own volume. A node ignores hidden directories.
#   set-aside.sh NODE...
#   set-aside.sh --all-but NODE
#   set-aside.sh --copy NODE       leaves the data in place, too
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")"

option=
case ${1-} in --all-but | --copy) option=$1 && shift ;; esac
all=$(docker compose config --services | grep '^meteora-' | sort)
for node in "${@-}"; do
    grep -qxF -- "$node" <<< "$all" || { echo "'$node' is not one of the nodes: ${all//$'\n'/ }" >&2; exit 2; }
done

nodes=$* action=mv old=.old-$(date -u +%Y%m%dT%H%M%SZ)
case $option in
    --all-but) nodes=$(grep -vxF "${nodes// /$'\n'}" <<< "$all") ;;
    --copy) action="cp -a" ;;
esac
for node in $nodes; do
    docker compose stop "$node"
    docker compose run --rm -T --workdir /var/lib/meteora --entrypoint sh "$node" -ec "
        files=\$(ls --ignore lost+found)
        [ -n \"\$files\" ] || exit 0
        mkdir $old
        $action \$files $old
        sync --file-system .
        echo '$node: the data is in $old'
    " < /dev/null
done
