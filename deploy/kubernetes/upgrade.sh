#!/bin/sh
# Restarts the pods that run an earlier template than the StatefulSet has, after `kubectl set image` or `kubectl apply`.
# Options are kubectl's: deploy/kubernetes/upgrade.sh -n meteora
#
# Pods are evicted, because deletion bypasses the PodDisruptionBudget. The budget allows evicting a ready pod only while
# all pods are ready, which preserves the quorum. This script can be interrupted and run again.
set -eu

set_fields='{.metadata.generation} {.status.observedGeneration} {.spec.replicas} {.status.updateRevision}'
pod_fields='{.metadata.namespace}/pods/{.metadata.name},{.metadata.labels.controller-revision-hash},'\
'{.metadata.deletionTimestamp},{.status.conditions[?(@.type=="Ready")].status}'
# The metrics need neither a login nor a certificate.
print_metrics='import http.client
connection = http.client.HTTPConnection("127.0.0.1:5080", timeout=30)
connection.request("GET", "/metrics")
print(connection.getresponse().read().decode())'
progress=
checked_replicas=

while true; do
    state=$(kubectl "$@" get statefulset/meteora -o "jsonpath=$set_fields")
    read -r generation observed replicas revision <<STATE
$state
STATE
    pods=$(kubectl "$@" get pods -l app.kubernetes.io/name=meteora \
        -o "jsonpath={range .items[*]}$pod_fields{\"\\n\"}{end}")
    # The budget counts pods, so it protects the quorum only if each voter has one.
    ready_pod=$(echo "$pods" | awk -F, '!$3 && $4 == "True" { print $1; exit }')
    if [ -n "$ready_pod" ] && [ "$checked_replicas" != "$replicas" ]; then
        voters=$(kubectl "$@" exec "${ready_pod##*/}" -c meteora -- python -c "$print_metrics" |
            awk '$1 == "meteora_cluster_members{role=\"voter\"}" { print int($2) }')
        if [ -z "$voters" ]; then
            echo "${ready_pod##*/} did not report the number of voters: check the pod, and run this again" >&2
            exit 1
        elif [ "$voters" -gt "$replicas" ]; then
            echo "the cluster has $voters voters but $replicas pods, so a restart could cost the majority:" \
                "set the count in kustomization.yaml to $voters and apply it, or finish shrinking by meteora leave" >&2
            exit 1
        fi
        checked_replicas=$replicas
    fi
    # The controller publishes the revision of a new template a moment after the template has changed.
    if [ "$generation" = "$observed" ]; then
        ready=$(echo "$pods" | awk -F, -v revision="$revision" '$2 == revision && !$3 && $4 == "True"' | wc -l)
        if [ "$progress" != "$ready" ]; then
            progress=$ready
            echo "$((ready)) of $replicas pods are up to date and ready"
        fi
        [ "$ready" -lt "$replicas" ] || exit 0
        for pod in $(echo "$pods" | awk -F, -v revision="$revision" '$2 != revision && !$3 { print $1 }' | sort -r); do
            eviction='{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "'${pod##*/}'"}}'
            if answer=$(echo "$eviction" | kubectl "$@" create --raw "/api/v1/namespaces/$pod/eviction" -f - 2>&1); then
                echo "${pod##*/} restarts"
                continue
            fi
            case $answer in
                *TooManyRequests* | *NotFound*) ;; # The budget refuses for the moment, or the pod is gone.
                *)
                    echo "$answer" >&2
                    exit 1
                    ;;
            esac
        done
    fi
    sleep 5
done
