#!/usr/bin/env bash
# Works on the nodes' volumes after a disaster (docs/deployment/docker.md). It deletes no data, and can be run again.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")"
# shellcheck source-path=SCRIPTDIR
source ./nodes.sh

usage='usage: volumes.sh TASK
  set-aside NODE...         stop these nodes, and move their data into .before-DATE
  inspect                   stop all nodes, and print the end of the log on each volume
  recover NODE [OPTION...]  start a new cluster from the data of this node
  restore OPTION...         start a new cluster from a backup or the archive
The options are those of meteora recover and meteora restore.'

aside=.before-$(date -u +%Y%m%dT%H%M%SZ)

fail() {
    echo "$*" >&2
    exit 1
}

ensure_nodes() {
    for node in "${@-}"; do
        grep -qxF -- "$node" <<< "$nodes" || fail "'$node' is not one of the nodes: ${nodes//$'\n'/ }"
    done
}

# keep NODE COMMAND: copies or moves the node's files aside. That directory prevents bootstrapping an empty cluster.
keep() {
    in_volume "$1" "
        mkdir -p $aside
        find . -maxdepth 1 ! -name '.*' ! -name lost+found -exec $2 -t $aside {} +
        sync --file-system .
    " && echo "$1: the old data is in $aside"
}

inspect() {
    for node in $nodes; do
        echo "$node:"
        in_volume "$node" 'echo no | meteora recover --force-new-cluster 2>&1 || true' |
            grep -Ev 'becomes a new cluster|^- (Node|The|Only) |nothing was changed|stays open' |
            sed -e 's/ Entries that only.*//' \
                -e '/is the only member/s/.*/- It is a cluster of one. Name it only if you have begun to recover it./' || true
    done
}

recover() {
    local survivor=$1 plan
    shift
    local command=(docker compose run --rm -T "$survivor" recover --force-new-cluster "$@")
    plan=$(in_volume "$survivor" 'echo no | meteora recover --force-new-cluster 2>&1 || true')
    case $plan in
        *'is the only member'*) ;; # An interrupted run has recovered it.
        *'An earlier run was interrupted'*) "${command[@]}" --yes < /dev/null ;;
        *'Its log ends'*)
            if ! keep "$survivor" "cp -a"; then
                in_volume "$survivor" "rm -rf $aside"
                fail "the data of $survivor could not be copied, and is unchanged"
            fi
            "${command[@]}" --yes < /dev/null
            ;;
        *) fail "$plan" ;;
    esac
    for node in $nodes; do
        [[ $node == "$survivor" ]] || keep "$node" mv
    done
}

# The old data stays in place until the restore has succeeded.
restore() {
    in_volume meteora-1 "rm -rf .restoring; mkdir -p $aside"
    docker compose run --rm -T restore "$@" | grep -v 'Start it with'
    in_volume meteora-1 'test -e .restoring/identity'
    for node in $nodes; do
        keep "$node" mv
    done
    in_volume meteora-1 'mv .restoring/* .; rmdir .restoring; sync --file-system .'
}

# With these options, meteora succeeds and does nothing.
case " $* " in *" --help "* | *" -h "*) fail "$usage" ;; esac
task=${1-}
shift || true
case $task in
    set-aside)
        ensure_nodes "$@"
        docker compose stop "$@"
        for node in "$@"; do
            keep "$node" mv
        done
        ;;
    inspect)
        docker compose stop
        inspect
        ;;
    recover)
        ensure_nodes "${1-}"
        docker compose stop
        recover "$@"
        docker compose up --wait
        ;;
    restore)
        (($#)) || fail "$usage"
        docker compose stop
        restore "$@"
        docker compose up --wait
        ;;
    *) fail "$usage" ;;
esac
