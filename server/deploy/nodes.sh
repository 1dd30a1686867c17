#!/usr/bin/env bash
# Builds the leaseholdd that is shipped, with profile-guided optimisation, and copies it to target/nodes.
#
#   PGO_PROFILE=FILE  uses the profile of an earlier build, and does not train
#   BENCH=PROGRAM     trains with this `bench`, and does not build one
set -euo pipefail
shopt -s nullglob
cd "$(dirname "$0")/../.."
. server/deploy/build.sh
built=$root/target/$triple/shipped out=$root/target/nodes raw=$root/target/nodes/raw
llvm=$(rustc -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')

# Selecting the whole workspace lets all programs share their dependencies.
build_nodes() {
    build --profile shipped --workspace --bin leaseholdd
}

# build_with FLAG. A profile matches only if nothing else differs between the two builds.
build_with() {
    PGO_FLAG=$1 RUSTC_WORKSPACE_WRAPPER=$deploy/rustc-pgo.sh build_nodes
}

# The format of raw profiles changes with LLVM's major version.
find_profdata() {
    local program
    for program in {"$(rustc --print target-libdir)/../bin/",}llvm-profdata "llvm-profdata-$llvm"; do
        if [[ $("$program" merge --version 2>/dev/null) = *"LLVM version $llvm."* ]]; then
            echo "$program"
            return
        fi
    done
    return 1
}

train() {
    [ -n "${BENCH:-}" ] || CARGO_TARGET_DIR=target make release PROFILE=release PROGRAMS=bench
    build_with -Cprofile-generate
    rm -rf "$raw"
    LLVM_PROFILE_FILE=$raw/%p.profraw LEASEHOLD_BIN_DIR=$built "${BENCH:-target/release/bench}" train
    local profiles=("$raw"/*.profraw)
    [ -s "${profiles[0]:-}" ] || { echo "The instrumented nodes wrote no profile to $raw." >&2; exit 1; }
    "$profdata" merge -o "$out/leaseholdd.profdata" "${profiles[@]}"
    rm -r "$raw"
}

mkdir -p "$out"
if [ -n "${PGO_PROFILE:-}" ]; then
    profile=$(realpath -e "$PGO_PROFILE")
    build_with "-Cprofile-use=$profile"
elif profdata=$(find_profdata); then
    train
    build_with "-Cprofile-use=$out/leaseholdd.profdata"
else
    echo "Building leaseholdd without profile-guided optimisation: found no llvm-profdata of LLVM $llvm." \
        "To install it: rustup component add llvm-tools" >&2
    build_nodes
fi
install "$built/leaseholdd" "$out"
# Benchmarks look for these programs beside the nodes.
ln -sf ../release/{leasehold,leasehold-grpc} "$out"
