#!/usr/bin/env bash
# Lints and renders the chart with its switches off and on, and with the released values. Compares
# kubernetes.yaml with it. Needs helm.
set -euo pipefail
cd "$(dirname "$0")"
on=gateway.enabled=true,monitoring.enabled=true,networkPolicy.enabled=true,members=5
others=maintenance=true,onePodPerMachine=false,updateStrategy=RollingUpdate,seccompProfile=a.json,nodeSelector.a=b
for values in opsPod=true storage.configured=true,storage.kind={emptyDir,memory} "$on" "$others"; do helm lint --strict --quiet chart --set "$values"; done

kinds=$(helm template chart --set "$on" | sed -n 's/^kind: //p' | sort | uniq -c | xargs)
expected='2 Deployment 1 NetworkPolicy 1 PodDisruptionBudget 1 PodMonitor 1 PrometheusRule 7 Service 1 StatefulSet'
[ "$kinds" = "$expected" ] || { echo "the chart renders $kinds" >&2; exit 1; }
if helm template chart --set member=5 >/dev/null 2>&1; then echo 'the schema accepts a misspelt value' >&2; exit 1; fi
if helm template chart --set storage.kind=memory >/dev/null 2>&1; then echo 'the chart accepts storage that init has not configured' >&2; exit 1; fi
if helm template chart --set storage.kind=memory,storage.configured=true,updateStrategy=RollingUpdate >/dev/null 2>&1; then
    echo 'the chart accepts a rolling update of pods that lose their data' >&2
    exit 1
fi
merged=$(helm template chart --set "$on" -f tests/platform.yaml)
counts=$(for text in '^kind:' 'team: platform' runAsUser: 'name: files' 'name: ZONE' 'name: AWS_REGION'; do grep -c "$text" <<<"$merged"; done | xargs)
[ "$counts" = '14 14 3 6 1 1' ] || { echo "with merged settings, the chart renders other objects: $counts" >&2; exit 1; }
if grep -q runAsGroup <<<"$merged"; then echo 'a merged setting cannot remove a key' >&2; exit 1; fi
if helm template chart --set merge.Statefulset.a=b >/dev/null 2>&1; then echo 'the schema accepts a misspelt kind' >&2; exit 1; fi

# Kubernetes refuses to change these fields of a StatefulSet.
immutable() {
    awk '/^---/ { set = 0 } /^kind: StatefulSet/ { set = 1 } /^ *(#|$)/ { next } /^ ? ?[a-z]/ { field = $1 }
        set && field ~ /^(name|serviceName|podManagementPolicy|selector|volumeClaimTemplates):/'
}
# `helm upgrade` passes the values of the release that is installed, and finds its Secrets and objects.
golden=../../bench/tests/compat/golden
for release in 22606210 188f71dd a0df6476 d6d4e644 d7bb92dc; do
    written=$golden/$release/init/kubernetes/kubernetes
    released=$(helm template chart -f $golden/$release/chart-values.yaml -f $written/values.yaml \
        --set gateway.enabled=true,monitoring.enabled=true,networkPolicy.enabled=true)
    kinds=$(sed -n 's/^kind: //p' <<<"$released" | sort | uniq -c | xargs)
    [ "$kinds" = "${expected/7 Service/5 Service}" ] || { echo "with the released values, the chart renders $kinds" >&2; exit 1; }
    secrets=$(grep -o 'secretName: [a-z-]*' <<<"$released" | cut -d' ' -f2)
    for secret in $secrets; do
        [ -f "$written/secrets/$secret.yaml" ] || { echo "the released directory lacks the Secret $secret" >&2; exit 1; }
    done
    diff <(immutable <$golden/22606210/kubernetes.yaml) <(immutable <<<"$released") ||
        { echo 'the released StatefulSet cannot be upgraded' >&2; exit 1; }
done

version=$(sed -n 's/^version = "\(.*\)"/\1/p' ../../Cargo.toml)
[ "$(grep -ci "version: $version$" chart/Chart.yaml)" = 2 ] || { echo "the chart is not of $version" >&2; exit 1; }
./manifest.sh | diff kubernetes.yaml - || { echo 'run server/deploy/manifest.sh >server/deploy/kubernetes.yaml' >&2; exit 1; }
