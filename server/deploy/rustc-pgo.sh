#!/usr/bin/env bash
# Cargo's wrapper for the workspace's crates: adds the flag in PGO_FLAG. RUSTFLAGS would compile all
# dependencies again for each step. Their generic code, which is most of openraft and rkyv, is compiled
# within the workspace's crates, and so gets the profile too.
set -euo pipefail

previous='' target='' dir='' suffix=''
for argument; do
    case $previous in
    --crate-name) crate=$argument ;;
    --out-dir) dir=$argument ;;
    --target) target=$argument ;;
    -C) if [[ $argument = extra-filename=* ]]; then suffix=${argument#*=}; fi ;;
    esac
    previous=$argument
done
# Build scripts have no target, and Cargo's queries have no output directory.
[[ $target && $dir ]] || exec "$@"

# zig rejects the option that links the profiler's runtime. The instrumented program runs only here.
if [ "$PGO_FLAG" = -Cprofile-generate ]; then set -- "$@" -Clinker=cc; fi
"$@" "$PGO_FLAG"
# Makes Cargo compile the crate again when the flag changes. rustc itself lists the profile's file.
echo "# env-dep:PGO_FLAG=$PGO_FLAG" >>"$dir/$crate$suffix.d"
