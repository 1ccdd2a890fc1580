# shellcheck shell=bash
# The other scripts source this one. It sets `nodes`, and fails if .env lacks a node that has data.

# in_volume NODE COMMANDS: runs shell commands in the node's data directory.
in_volume() {
    docker compose run --rm -T --workdir /var/lib/meteora --entrypoint sh "$1" -ec "$2" < /dev/null
}

nodes=$(docker compose config --services | grep '^meteora-' | sort)
project=$(docker compose config | sed -n 's/^name: //p')
with_volume=$(docker volume ls --quiet | sed -n "s/^${project}_data-\([1-5]\)$/meteora-\1/p")
for node in $with_volume; do
    grep -qx "$node" <<< "$nodes" && continue
    files=$(in_volume "$node" ls)
    if grep -qx identity <<< "$files"; then
        echo "$node has data, but .env lacks that node: copy .env from the folder in which the cluster grew," \
            'or do step 1 of "Grow to five nodes" in docs/deployment/docker.md' >&2
        exit 1
    fi
done
