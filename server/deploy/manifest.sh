#!/usr/bin/env bash
# Prints kubernetes.yaml, which is the chart with its default values. Needs helm.
set -euo pipefail
cat <<'END'
# Three nodes with TLS, without Helm. docs/operate/kubernetes.md says how to use this file.
# Generated from the chart by server/deploy/manifest.sh.
END
# Helm reports each link in a chart, as alerts.yml is one. It omits the pod whose Secret earlier installs lack.
helm template "$(dirname "$0")/chart" --set opsPod=false 2> >(grep -v 'symbolic link' >&2) | grep -v '^# Source: \|^$'
