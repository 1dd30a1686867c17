#!/usr/bin/env bash
# Fuzzes each format for some seconds. Corpora, logs and failing inputs stay in target/fuzz.
#
# `make fuzz` calls it as: run.sh SECONDS [FORMAT...]
set -euo pipefail
cd "$(dirname "$0")/../.."
seconds=$1
shift
[ $# != 0 ] || set -- client peer batch log snapshot backup identity

# A sanitizer needs nightly Rust.
cargo fuzz build --fuzz-dir bench/fuzz --target-dir target/fuzz --sanitizer "${SANITIZER:-none}" --codegen-units 16
program=target/fuzz/$(rustc --print host-tuple)/release/parsers

# Without a sanitizer, libFuzzer sees no single allocation, so the limit is on the whole process.
status=0
for format; do
    corpus=target/fuzz/$format
    mkdir -p "$corpus"
    if FUZZ_FORMAT=$format FUZZ_CORPUS=$corpus "$program" "$corpus" -max_total_time="$seconds" \
        -timeout=20 -rss_limit_mb=1024 -artifact_prefix="$corpus-" 2>"$corpus.log"; then
        awk -v format="$format" '$2 == "DONE" { print format ":", substr($1, 2), "executions,", $4, "edges" }' "$corpus.log"
    else
        echo "$format: FAILED, see $corpus.log"
        status=1
    fi
done
exit $status
