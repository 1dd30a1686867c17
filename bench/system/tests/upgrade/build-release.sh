#!/bin/sh
# Builds `leaseholdd` and `leasehold` of a commit into a directory, unless they are there already.
# Run it in the repository's root.
#
# Usage: build-release.sh COMMIT DIR
set -eu

commit=${1:?usage: build-release.sh COMMIT DIR}
dir=${2:?usage: build-release.sh COMMIT DIR}
# CI starts this build early, so a second call may have to wait for it.
mkdir -p "$dir"
exec 9>"$dir/lock"
flock 9
if [ -x "$dir/leaseholdd" ] && [ -x "$dir/leasehold" ]; then
    exit 0
fi
if ! git cat-file -e "$commit^{commit}" 2>/dev/null; then
    echo "$0: commit $commit is missing; in a shallow clone, run: git fetch --unshallow" >&2
    exit 1
fi

work=$(cd "$dir" && pwd)/work
rm -rf "$work"
mkdir -p "$work"
trap 'rm -rf "$work"' EXIT
git archive --output "$work/source.tar" "$commit"
tar -xf "$work/source.tar" -C "$work"

(
    cd "$work"
    CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=0 "${CARGO:-cargo}" build --locked \
        --target-dir target -p leasehold-server -p leasehold-cli --bin leaseholdd --bin leasehold
)
mv "$work/target/debug/leaseholdd" "$work/target/debug/leasehold" "$dir"
