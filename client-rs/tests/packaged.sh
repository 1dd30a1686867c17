#!/usr/bin/env bash
# Packages the five library crates, builds the front page's example against those packages alone, and runs it.
set -euo pipefail
cd "$(dirname "$0")/../.."
root=$PWD crates=(leasehold{,-protocol,-clock,-dial,-input})
version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)
# Without lock files, which would need the four others in a registry.
cargo package --allow-dirty --no-verify --exclude-lockfile "${crates[@]/#/--package=}"

# Outside the repository, so that nothing of it can be found.
project=$(mktemp -d)
trap 'rm -rf "$project"' EXIT
cd "$project"
mkdir src
cat >Cargo.toml <<END
[package]
name = "packaged"
edition = "2024"

[dependencies]
leasehold = "$version"
tokio = { version = "1", features = ["macros", "rt-multi-thread"] }

[patch.crates-io]
END
for crate in "${crates[@]}"; do
    tar -xf "$root/target/package/$crate-$version.crate"
    for licence in LICENSE-{APACHE,MIT}; do cmp "$root/$licence" "$crate-$version/$licence"; done
    echo "$crate.path = \"$crate-$version\"" >>Cargo.toml
done
if grep -sP '\]\((?!https:|#)' ./*/README.md "$root/client-c/python/README.md"; then
    echo 'These links of a front page lead nowhere on a registry.' >&2
    exit 1
fi
awk '/^```$/ { inside = 0 } inside; /^```rust/ { inside = 1 }' "leasehold-$version/README.md" >src/main.rs
cargo build --target-dir "$root/target/packaged"

# The example names port 7400, so it gets a network of its own. The cluster ends with the shell.
PATH=$root/target/debug:$root/target/packaged/debug:$PATH TMPDIR=$project \
    unshare --map-root-user --net --pid --fork --mount-proc \
    sh -c 'ip link set lo up; leaseholdd dev >dev.log & timeout 60 packaged' | grep 'fencing token'
