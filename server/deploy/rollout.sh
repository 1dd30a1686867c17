#!/usr/bin/env bash
# Restarts the nodes' pods one at a time, with the current image and secret. The pods are
# evicted, so the API server refuses every step that the disruption budget does not allow. A pod also
# stays while its /stopz says that the quorum needs it, as when two other pods cannot reach each other.
#
# Usage: [TIMEOUT=SECONDS] [SKIP_STOPZ=1] rollout.sh [--check] [OPTIONS OF KUBECTL, such as -n NAMESPACE]
#
# With --check, it restarts nothing, and fails if a pod lacks the StatefulSet's last change. It compares
# pod templates, so it misses a changed config.toml.
#
# Pods that are not ready go first. If a step takes longer than TIMEOUT, by default 300 seconds, the script exits
# with 1; fix the cause, and run it again. If too few pods run for a quorum, it replaces all outdated pods at
# once. If they run but none is ready, delete them yourself.
#
# It needs `get` and `list` on pods, StatefulSets and disruption budgets, `get` on pods/proxy, `create` on
# pods/eviction, and `delete` on pods to replace all at once. Set SKIP_STOPZ=1 if the API server cannot reach
# port 7402.
set -euo pipefail
name=leasehold timeout=${TIMEOUT:-300} only_check=
if [ "${1:-}" = --check ]; then only_check=1 && shift; fi
kubectl=(kubectl "$@")
ready='{.status.conditions[?(@.type=="Ready")].status}'

# get OBJECT TEMPLATE
get() { "${kubectl[@]}" get "$1" -o "jsonpath=$2" "${@:3}"; }

# retry FAILURE COMMAND...
retry() {
    local deadline=$((SECONDS + timeout)) output
    until output=$("${@:2}" 2>&1); do
        if ((SECONDS >= deadline)); then
            echo "$0: stopped after $timeout s: $1${output:+: $output}" >&2
            echo "If no pod is ready and the change repairs that, delete the pods yourself." >&2
            exit 1
        fi
        sleep 1
    done
}

# page POD ROUTE
page() { "${kubectl[@]}" get --raw "/api/v1/namespaces/$namespace/pods/$1:7402/proxy/$2" 2>&1; }

# may_stop POD: a pod that is not ready may need this change as its repair.
may_stop() {
    local state answer
    state=$(get "pod/$1" "$ready") || return
    [[ $state = True && -z ${SKIP_STOPZ:-} ]] || return 0
    if answer=$(page "$1" stopz); then return; fi
    echo "its /stopz does not agree: $answer"
    # kubectl does not show the text of a refusal.
    page "$1" metrics | grep -E '^leasehold_(problem|nodes_may_fail|peer_silence_seconds)'
    return 1
}

# evict POD UID: succeeds also if somebody else has replaced the pod.
evict() {
    local uid
    uid=$(get "pod/$1" '{.metadata.uid}') || return
    [ "$uid" = "$2" ] || return 0
    may_stop "$1" || return
    "${kubectl[@]}" create --raw "/api/v1/namespaces/$namespace/pods/$1/eviction" -f - <<END
{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "$1"}, "deleteOptions": {"preconditions": {"uid": "$2"}}}
END
}

# is_replaced POD UID
is_replaced() {
    local now
    now=$(get "pod/$1" "{.metadata.uid} $ready") && [[ $now == *" True" && $now != "$2 "* ]]
}

# stays_ready POD UID: a budget does not know `minReadySeconds`.
stays_ready() { is_replaced "$@" && sleep "${settle:-0}" && is_replaced "$@"; }

# list TEMPLATE [SELECTOR]: prints a line for each of the nodes' pods.
list() {
    get pods "{range .items[*]}$1{\"\\n\"}{end}" \
        --selector "app.kubernetes.io/name=$name,statefulset.kubernetes.io/pod-name${2:+,$2}"
}

is_observed() {
    [ "$(get statefulset/$name '{.status.observedGeneration}')" -ge "$generation" ]
}

# is_down: whether no quorum can exist, as after a failed installation. Then no single pod could become ready.
is_down() {
    local started='{.status.containerStatuses[?(@.name=="leaseholdd")].started}' states
    # An emptyDir keeps its data while the container restarts.
    if [ -n "$(get statefulset/$name '{.spec.template.spec.volumes[?(@.name=="log")]}')" ]; then
        started='{.status.phase}'
    fi
    states=$(list "$ready $started") || return
    ! grep -q '^True ' <<<"$states" && (($(grep -cE ' (true|Running)$' <<<"$states") * 2 <= $(wc -l <<<"$states")))
}

generation=$(get statefulset/$name '{.metadata.generation}')
retry 'Kubernetes has not seen the last change' is_observed
revision=$(get statefulset/$name '{.status.updateRevision}')
outdated=$(list '{.metadata.name}' "controller-revision-hash!=$revision" | xargs)
if [ -n "$only_check" ]; then
    echo "outdated pods: ${outdated:-none}"
    [ -z "$outdated" ]
    exit
fi

# Without the budget every eviction would be allowed, so this must fail then.
namespace=$(get poddisruptionbudget/$name '{.metadata.namespace}')
settle=$(get statefulset/$name '{.spec.minReadySeconds}')
# Pods that are not ready come first: the change may be their repair.
pods=$(list "{.metadata.name} {.metadata.uid} $ready" | sort -k 3,3 -k 1,1r)
[ -n "$pods" ] || { echo "$0: $namespace has no pods of $name" >&2; exit 1; }

if [ -n "$outdated" ] && is_down; then
    echo "too few pods run for a quorum; replacing $outdated at once"
    # shellcheck disable=SC2086 # one word for each pod
    "${kubectl[@]}" delete pod --wait=false $outdated >/dev/null
fi

while read -r -u 3 pod uid _; do
    echo "restarting $pod"
    retry "$pod may not be evicted" evict "$pod" "$uid"
    retry "$pod is not ready; repair the cause, and run this again" stays_ready "$pod" "$uid"
done 3<<<"$pods"
echo "all pods are restarted and ready"
