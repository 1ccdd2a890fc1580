#!/bin/sh
# Works on the nodes' volumes after a disaster (docs/deployment/kubernetes.md). It deletes no data, and can be run again.
set -eu

usage='usage: volumes.sh -n NAMESPACE TASK
  release POD...                 delete these pods and their claims, and retain the volumes
  inspect                        print the end of the log on each volume
  recover POD [OPTION...]        start a new cluster from the data of this pod
  restore [OPTION...]            start a new cluster from the archive
  restore-file FILE [OPTION...]  start a new cluster from a file on the claim meteora-backups
The options are those of meteora recover and meteora restore.'

# Seconds that inspect waits for a volume to mount.
mount_seconds=${MOUNT_SECONDS:-180}

fail() {
    echo "$*" >&2
    exit 1
}

kubectl() {
    command kubectl -n "$namespace" "$@"
}

of_set() {
    kubectl get statefulset/meteora -o "jsonpath={$1}"
}

release() {
    for pod in "$@"; do
        echo "$pod" | grep -qx 'meteora-[0-9][0-9]*' || fail "$pod is not the name of a node's pod, such as meteora-0"
    done
    for pod in "$@"; do
        volume=$(kubectl get "pvc/data-$pod" --ignore-not-found -o 'jsonpath={.spec.volumeName}')
        if [ -n "$volume" ]; then
            volume=$(kubectl get "pv/$volume" --ignore-not-found -o name)
        else
            echo "$pod has no volume" >&2
        fi
        if [ -n "$volume" ]; then
            kubectl patch "$volume" -p '{"spec": {"persistentVolumeReclaimPolicy": "Retain"}}'
        fi
        kubectl delete --ignore-not-found "pvc/data-$pod" "pod/$pod"
    done
}

# Fails unless all nodes are stopped. Sets `count` to the number of nodes, and `with_volume` to the pods that have one.
prepare() {
    replicas=$(of_set .spec.replicas)
    running=$(kubectl get pods -l app.kubernetes.io/name=meteora -o name)
    if [ "$replicas" != 0 ] || [ -n "$running" ]; then
        fail "the nodes are not stopped: scale statefulset/meteora to 0, and wait until its pods are gone"
    fi
    count=$(of_set '.spec.template.spec.containers[*].env[?(@.name=="POD_COUNT")].value')
    [ "${count:-0}" -ge 3 ] || count=3
    claims=$(kubectl get pvc -o 'jsonpath={range .items[?(@.spec.volumeName)]}{.metadata.name}{"\n"}{end}')
    with_volume=$(echo "$claims" | sed -n 's/^data-\(meteora-[0-9]*\)$/\1/p')
}

# The pod of a Job keeps its claim in use, even after it completes.
delete_job() {
    kubectl delete job/meteora-restore --ignore-not-found --cascade=foreground > /dev/null
}

is_pending() {
    [ "$(kubectl get pods -l job-name=meteora-restore -o 'jsonpath={.items[*].status.phase}')" = Pending ]
}

# run_job POD TASK [OPTION...]: runs a task of job.yaml on the volume of a pod, and prints its output.
run_job() {
    claim=data-$1
    echo "$1: $2"
    shift
    volumes='{"name": "data", "persistentVolumeClaim": {"claimName": "'$claim'"}}'
    if [ "$1" = restore-file ]; then
        volumes=$volumes', {"name": "backups", "emptyDir": null, "persistentVolumeClaim": {"claimName": "meteora-backups"}}'
    fi
    arguments=$(printf '%s\n' "$@" | sed 's/["\\]/\\&/g; s/.*/"&"/' | paste -s -d , -)
    # The nodes' own image: this clone may name another release, or none.
    image=$(of_set '.spec.template.spec.containers[?(@.name=="meteora")].image')
    spec='"containers": [{"name": "restore", "image": "'$image'", "args": ['$arguments']}], "volumes": ['$volumes']'
    for field in imagePullSecrets nodeSelector tolerations; do
        value=$(of_set ".spec.template.spec.$field")
        spec="$spec, \"$field\": ${value:-null}"
    done
    delete_job
    kubectl kustomize "$(dirname "$0")" |
        kubectl patch --local -f - -o json -p '{"spec": {"template": {"spec": {'"$spec"'}}}}' |
        kubectl create -f - > /dev/null
    outcome=/ deadline=$(($(date +%s) + mount_seconds))
    while [ "$outcome" = / ]; do
        sleep 2
        if [ "$1" = inspect ] && [ "$(date +%s)" -gt "$deadline" ] && is_pending; then
            echo "- Its Job has not started in $mount_seconds seconds:"
            kubectl describe pod -l job-name=meteora-restore | sed -n '/^Events:/,$p'
            delete_job
            return
        fi
        outcome=$(kubectl get job/meteora-restore -o 'jsonpath={.status.succeeded}/{.status.failed}')
    done
    kubectl logs job/meteora-restore -c restore || true
    delete_job
    [ "$outcome" = 1/ ] || [ "$1" = inspect ] ||
        fail "$1 failed on $claim, and the nodes stay stopped: correct the cause, and run this again"
}

# new_cluster POD TASK [OPTION...]: the other volumes change only after the task has succeeded.
new_cluster() {
    run_job "$@"
    for pod in $with_volume; do
        [ "$pod" = "$1" ] || run_job "$pod" set-aside
    done
    kubectl scale statefulset/meteora --replicas "$count"
    kubectl wait statefulset/meteora "--for=jsonpath={.status.readyReplicas}=$count" --timeout=1h
}

ensure_first_claim() {
    found=$(kubectl get pvc/data-meteora-0 --ignore-not-found -o name)
    [ -n "$found" ] || kubectl create -f - <<CLAIM
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-meteora-0
  labels: $(of_set .spec.selector.matchLabels)
spec: $(of_set '.spec.volumeClaimTemplates[0].spec')
CLAIM
}

if [ $# -lt 3 ] || [ "$1" != -n ]; then
    fail "$usage"
fi
# With these options, meteora succeeds and does nothing.
case " $* " in *" --help "* | *" -h "*) fail "$usage" ;; esac
namespace=$2 task=$3
shift 3
case $task in
    release)
        delete_job
        release "$@"
        ;;
    inspect)
        prepare
        for pod in $with_volume; do
            run_job "$pod" inspect
        done
        ;;
    recover)
        [ -n "${1:-}" ] || fail "$usage"
        survivor=$1
        shift
        prepare
        echo "$with_volume" | grep -qxF -e "$survivor" || fail "$survivor has no volume: name a pod that inspect lists"
        # The other pods would not contact it, and would bootstrap an empty cluster.
        [ "${survivor##*-}" -lt "$count" ] || fail "the set is configured for $count pods, without $survivor:" \
            "see \"Recover from quorum loss\" in docs/deployment/kubernetes.md"
        new_cluster "$survivor" recover "$@"
        ;;
    restore | restore-file)
        prepare
        ensure_first_claim
        new_cluster meteora-0 "$task" "$@"
        ;;
    *) fail "$usage" ;;
esac
