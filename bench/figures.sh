#!/usr/bin/env bash
# Runs each command that the benchmark page names in a comment, and lets it rewrite its table. `make figures` runs this.
#
# Usage: bench/figures.sh [TEXT]    only the commands that contain TEXT
set -euo pipefail
cd "$(dirname "$0")/.."

page=docs/reference/benchmarks.md
mapfile -t commands < <(sed -n 's/^<!-- results: bench \(.*\) -->$/\1/p' $page | grep -F -- "${1:-}")
[ ${#commands[@]} != 0 ] || { echo "$0: $page has no command with '${1:-}'" >&2; exit 2; }

failed=()
for command in "${commands[@]}"; do
    echo "== bench $command"
    read -r -a arguments <<<"$command"
    # Only the comparisons use this machine's disk. Elsewhere, its stalls would hide what a table is meant to show.
    directory=/dev/shm
    if [[ ${arguments[0]} =~ ^(compare|interfaces)$ ]]; then directory=${TMPDIR:-/tmp}; fi
    TMPDIR=$directory target/release/bench --page $page "${arguments[@]}" || failed+=("$command")
done

if [ ${#failed[@]} != 0 ]; then
    printf 'failed, or missed a goal: bench %s\n' "${failed[@]}" >&2
    exit 1
fi
