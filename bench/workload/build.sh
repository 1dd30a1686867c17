#!/bin/sh
# Builds a commit's `leaseholdd`, and today's `workload` on that commit's library, into DIR.
# Run it in the repository's root. DIR keeps the sources and the build, so a second run compiles only what has changed.
#
# Usage: build.sh COMMIT DIR
set -eu

commit=${1:?usage: build.sh COMMIT DIR}
dir=${2:?usage: build.sh COMMIT DIR}
oldest=d7bb92dc
if ! git cat-file -e "$commit^{commit}" 2>/dev/null; then
    echo "$0: there is no commit $commit; in a shallow clone, run: git fetch --unshallow" >&2
    exit 1
fi
if ! git merge-base --is-ancestor $oldest "$commit"; then
    echo "$0: $commit is older than 0.11.0 ($oldest), so its library lacks what the workload uses" >&2
    exit 1
fi

source=$dir/source
if [ ! -d "$source" ]; then
    rm -rf "$source.new"
    mkdir -p "$source.new"
    git archive "$commit" | tar -x -C "$source.new"
    mv "$source.new" "$source"
fi
rm -rf "$source/bench/workload"
cp --archive bench/workload "$source/bench"

# Not --locked, because the lock file may lack what the workload uses. Cargo keeps the versions of all other crates.
(
    cd "$source"
    LEASEHOLD_COMMIT=$commit "${CARGO:-cargo}" build --release --target-dir target --workspace --bin leaseholdd --bin workload
)
ln -f "$source/target/release/leaseholdd" "$source/target/release/workload" "$dir"
