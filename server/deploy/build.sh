# shellcheck shell=bash disable=SC2034
# How everything that is shipped is compiled. dist.sh and nodes.sh source this file in the repository's root.
root=$PWD deploy=$PWD/server/deploy

GLIBC=2.28
machine=$(uname -m)
triple=$machine-unknown-linux-gnu
LEASEHOLD_COMMIT=${LEASEHOLD_COMMIT:-$(git describe --always --dirty --exclude '*')}
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct)}
export GLIBC LEASEHOLD_COMMIT SOURCE_DATE_EPOCH

build() {
    local cargo_home=${CARGO_HOME:-$HOME/.cargo}
    RUSTFLAGS="${RUSTFLAGS:-} --remap-path-prefix=$root=leasehold --remap-path-prefix=$cargo_home=cargo" \
        cargo zigbuild --locked --target-dir target --target "$triple.$GLIBC" "$@"
}
