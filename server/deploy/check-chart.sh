#!/usr/bin/env bash
# Lints and renders the chart with its switches off and on, and compares kubernetes.yaml with it. Needs helm.
set -euo pipefail
cd "$(dirname "$0")"
on=gateway.enabled=true,monitoring.enabled=true,networkPolicy.enabled=true,members=5,firstStartUntil=9999999999
others=maintenance=true,onePodPerMachine=false,updateStrategy=RollingUpdate,seccompProfile=a.json,nodeSelector.a=b
for values in opsPod=true "$on" "$others"; do helm lint --strict --quiet chart --set "$values"; done

kinds=$(helm template chart --set "$on" | sed -n 's/^kind: //p' | sort | uniq -c | xargs)
expected='2 Deployment 1 Job 1 NetworkPolicy 1 PodDisruptionBudget 1 PodMonitor 1 PrometheusRule 7 Service 1 StatefulSet'
[ "$kinds" = "$expected" ] || { echo "the chart renders $kinds" >&2; exit 1; }
if helm template chart --set member=5 >/dev/null 2>&1; then echo 'the schema accepts a misspelt value' >&2; exit 1; fi

version=$(sed -n 's/^version = "\(.*\)"/\1/p' ../../Cargo.toml)
[ "$(grep -ci "version: $version$" chart/Chart.yaml)" = 2 ] || { echo "the chart is not of $version" >&2; exit 1; }
./manifest.sh | diff kubernetes.yaml - || { echo 'run server/deploy/manifest.sh >server/deploy/kubernetes.yaml' >&2; exit 1; }
