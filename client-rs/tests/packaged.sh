#!/usr/bin/env bash
# Packages the five library crates, and runs programs that are built against those packages alone.
#
# Usage: packaged.sh [CHECK...]    without a name, all of the functions check_* below
# shellcheck disable=SC2329 # the checks are called by name
set -euo pipefail
cd "$(dirname "$0")/../.."
[ $# != 0 ] || set -- front_page defaults wide_format narrow_format
root=$PWD crates=(leasehold{,-protocol,-clock,-dial,-input})
version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)
cargo package --quiet --allow-dirty --no-verify "${crates[@]/#/--package=}"

# Outside the repository, so that nothing of it can be found.
project=$(mktemp -d)
trap 'rm -rf "$project"' EXIT
cd "$project"
export CARGO_TARGET_DIR=$root/target/packaged CARGO_INCREMENTAL=0 TMPDIR=$project
export PATH=$root/target/debug:$CARGO_TARGET_DIR/debug:$PATH:/usr/sbin:/sbin

cat >Cargo.toml <<END
[package]
name = "packaged"
edition = "2024"

[dependencies]
leasehold = { version = "$version", default-features = false, optional = true }
rkyv = "0.8"
rustls = "0.23"
tokio = { version = "1", features = ["macros", "rt-multi-thread"], optional = true }

[profile.dev]
debug = false

[patch.crates-io]
END
for crate in "${crates[@]}"; do
    # With new dates, or cargo would take an earlier run's builds for current.
    tar --touch -xf "$root/target/package/$crate-$version.crate"
    for licence in LICENSE-{APACHE,MIT}; do cmp "$root/$licence" "$crate-$version/$licence"; done
    echo "$crate.path = \"$crate-$version\"" >>Cargo.toml
done
mkdir -p src/bin
cp "$root/client-rs/tests/packaged/host.rs" src/bin
# With the workspace's versions, so that a new release of another crate cannot change the result.
cp "$root/Cargo.lock" .

# isolated SCRIPT: the nodes use port 7400, so they get a network of their own. They end with the script.
isolated() {
    unshare --map-root-user --net --pid --fork --mount-proc timeout 120 bash -ec "ip link set lo up; $1"
}

# beside_secure_node SCRIPT
beside_secure_node() {
    rm -rf site
    leaseholdd init 127.0.0.1 --dir site --in-place --tenant shop >init.log
    isolated "leaseholdd start --config site/nodes/127.0.0.1/config.toml 2>node.log &
        leaseholdd open --dir site >status.log
        (. site/clients/ops/env; leasehold status --wait-healthy --timeout 1m >status.log)
        . site/clients/shop/env; $1"
}

# add_library OWN_FEATURES LIBRARY_FEATURE: the program stores its data, and is then built with the library.
add_library() {
    cargo run --quiet --bin host --features "$1" store
    cargo build --quiet --bin host --features "$1 leasehold/$2"
}

check_front_page() {
    if grep -sP '\]\((?!https:|#)' ./*/README.md "$root/client-c/python/README.md"; then
        echo 'These links of a front page lead nowhere on a registry.' >&2
        exit 1
    fi
    awk '/^```$/ { inside = 0 } inside; /^```rust/ { inside = 1 }' "leasehold-$version/README.md" >src/bin/example.rs
    cargo build --quiet --bin example --features leasehold/default,tokio
    isolated 'leaseholdd dev >dev.log & example' | grep 'fencing token'
}

# rkyv and rustls as they come. This build also finds any field of the protocol that lacks its wrapper.
check_defaults() {
    add_library '' default
    beside_secure_node 'host read lock connect lock'
}

# With ring, beside which a program must install its own.
check_wide_format() {
    add_library rkyv/aligned,rkyv/big_endian,rkyv/pointer_width_64 tls-ring
    beside_secure_node 'host read lock install connect lock'
}

check_narrow_format() {
    add_library rkyv/unaligned,rkyv/pointer_width_16 tls-no-provider
    beside_secure_node 'host read install lock connect; host lock 2>&1 | grep -q "TLS needs a provider"'
}

for check; do
    "check_$check"
    echo "$check: ok"
done
