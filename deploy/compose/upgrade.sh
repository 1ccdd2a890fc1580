#!/usr/bin/env bash
# Applies a new image or setting to one node at a time, and stops at the first node that does not become healthy.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")"
# shellcheck source-path=SCRIPTDIR
source ./nodes.sh

states=$(docker compose ps --format '{{.Service}} {{.Health}}')
healthy=() others=()
for node in $nodes; do
    if grep -qx "$node healthy" <<< "$states"; then healthy+=("$node"); else others+=("$node"); fi
done

# Never stop a healthy node while another is down. Unhealthy nodes start together, because they may need a quorum.
if ((${#others[@]})); then
    docker compose up --wait "${others[@]}"
fi
for node in ${healthy[@]+"${healthy[@]}"}; do
    docker compose up --wait "$node"
done
# The archiver, if there is one.
docker compose up --wait
