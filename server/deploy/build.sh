# shellcheck shell=bash disable=SC2034
# How everything that is shipped is compiled. dist.sh, nodes.sh and library.sh source this file in the repository's root.
root=$PWD deploy=$PWD/server/deploy

GLIBC=2.28
host=$(uname -m)
LEASEHOLD_COMMIT=${LEASEHOLD_COMMIT:-$(git describe --always --dirty --exclude '*')}
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct)}
export GLIBC LEASEHOLD_COMMIT SOURCE_DATE_EPOCH

# aim_at MACHINE: selects the architecture to build for. `tools` is the prefix of its gcc and binutils.
aim_at() {
    machine=$1 triple=$1-unknown-linux-gnu tools=$1-linux-gnu-
    if [ "$machine" = "$host" ]; then tools=''; fi
}
aim_at "$host"

build() {
    local cargo_home=${CARGO_HOME:-$HOME/.cargo}
    RUSTFLAGS="${RUSTFLAGS:-} --remap-path-prefix=$root=leasehold --remap-path-prefix=$cargo_home=cargo" \
        cargo zigbuild --locked --target-dir target --target "$triple.$GLIBC" "$@"
}
