#!/usr/bin/env bash
# Builds the C library that is shipped, with profile-guided optimisation, and copies it to target/library. It is
# trained against the nodes of nodes.sh.
set -euo pipefail
shopt -s nullglob
cd "$(dirname "$0")/../.."
. server/deploy/build.sh
. server/deploy/profile.sh
built=$root/target/$triple/shipped-capi out=$root/target/library

# jobs_for STYLE: prints jobs for the programs of `bench interfaces`: feature, tasks, steps, size and key. Code that
# never runs here is optimised for size, so there are jobs of every feature.
jobs_for() {
    cat <<JOBS
lock 1 2000 0 $1/lock
lock 128 200 0 $1/locks
queue 16 50 0 $1/queue
value 1 300 100 $1/value
value 64 30 1000 $1/values
session 1 200 0 $1/session
session 64 20 0 $1/sessions
watch 1 300 0 $1/watch
watch 32 100 0 $1/watches
min-hold 128 20 0 $1/held
list 1 40 0 $1/held/
get 1 1000 0 $1/held/0/19
get 64 100 0 $1/held/0/19
JOBS
}

# A subshell, so that its end stops the cluster.
train() (
    programs=$out/training settings=()
    mkdir -p "$programs"
    ln -sf "$built/libleasehold_c.so" "$programs/libleasehold.so.0"
    for source in bench/interfaces/{threads,events}.c client-c/benches/kept.c; do
        cc -O2 -Iclient-c/include -o "$programs/$(basename "$source" .c)" "$source" \
            "$programs/libleasehold.so.0" -Wl,-rpath,"$programs" -lpthread
    done

    exec {printed}< <(exec target/nodes/leaseholdd dev --secure --port 0)
    dev=$!
    trap 'kill $dev; wait $dev; rm -r "$programs"' EXIT
    declare -A cluster
    until [ "${cluster[LEASEHOLD_CERT_KEY]:-}" ]; do
        read -r -u "$printed" setting || { echo "The cluster for the training did not start." >&2; exit 1; }
        settings+=("$setting")
        cluster[${setting%%=*}]=${setting#*=}
    done

    # The caller's own settings could name a real cluster.
    run=(timeout 5m env -i "LLVM_PROFILE_FILE=$LLVM_PROFILE_FILE" "${settings[@]}")
    for style in threads events; do jobs_for $style | "${run[@]}" "$programs/$style" >/dev/null; done
    files="ca=${cluster[LEASEHOLD_CA]}&cert=${cluster[LEASEHOLD_CERT]}&cert-key=${cluster[LEASEHOLD_CERT_KEY]}"
    "${run[@]}" "$programs/kept" "${cluster[LEASEHOLD_ENDPOINTS]}?$files" >/dev/null
)

build_guided libleasehold train --profile shipped-capi -p leasehold-c --lib
install -D -t "$out" "$built"/libleasehold_c.{so,a}
