#!/usr/bin/env bash
# Builds the leaseholdd that is shipped, with profile-guided optimisation, and copies it to target/nodes.
#
#   BENCH=PROGRAM  trains with this `bench`, and does not build one
set -euo pipefail
shopt -s nullglob
cd "$(dirname "$0")/../.."
. server/deploy/build.sh
. server/deploy/profile.sh
built=$root/target/$triple/shipped out=$root/target/nodes

train() {
    [ -n "${BENCH:-}" ] || CARGO_TARGET_DIR=target make release PROFILE=release PROGRAMS=bench
    LEASEHOLD_BIN_DIR=$built "${BENCH:-target/release/bench}" train
}

# Selecting the whole workspace lets all programs share their dependencies.
build_guided leaseholdd train --profile shipped --workspace --bin leaseholdd
install -D -t "$out" "$built/leaseholdd"
# Benchmarks look for these programs beside the nodes.
ln -sf ../release/{leasehold,leasehold-grpc} "$out"
