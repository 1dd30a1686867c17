#!/usr/bin/env bash
# Boots the oldest kernel of a Debian release in QEMU, on four CPUs of which two are isolated, and runs
# `init` there. Needs Debian on x86-64 with qemu-system-x86, busybox-static and cpio, and `make optimised`.
#
# Usage: run.sh [RELEASE]    by default bullseye, the oldest on Debian's mirrors, with Linux 5.10
set -euo pipefail
cd "$(dirname "$0")/../../.."
release=${1:-bullseye}
kernel=target/tools/kernels/$release
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# With package lists of its own, from this machine's mirror.
download_kernel() {
    local mirror package
    # shellcheck disable=SC2016 # apt's own syntax
    mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sort -u | head -n 1)
    mkdir -p "$work"/apt/{lists/partial,parts} "${kernel%/*}"
    echo "deb $mirror $release main" >"$work/apt/sources.list"
    local apt=(-o Dir::Etc::SourceList="$work/apt/sources.list" -o Dir::Etc::SourceParts="$work/apt/parts"
        -o Dir::State::Lists="$work/apt/lists" -o Dir::Cache="$work/apt" -o Dir::State::status=/dev/null
        -o APT::Sandbox::User="$(id -un)" -qq)
    apt-get "${apt[@]}" update
    package=$(apt-cache "${apt[@]}" pkgnames linux-image- | grep -E '^linux-image-[0-9].*[0-9]-cloud-amd64$' | sort -V | sed -n 1p)
    (cd "$work/apt" && apt-get "${apt[@]}" download "$package" && dpkg -x ./*.deb files)
    cp "$work"/apt/files/boot/vmlinuz-* "$kernel"
}

[ -e "$kernel" ] || download_kernel

root=$work/root
mkdir -p "$root"/{bin,lib,dev,proc,sys,data,tmp}
cp client-c/tests/kernel/init "$root"
cp "$(command -v busybox)" "$(command -v chrt)" target/optimised/{leaseholdd,leasehold} "$root/bin"
cp "${LIBRARY:-target/debug/libleasehold_c.so}" "$root/lib/libleasehold.so.0"
for source in client-c/examples/pinned.c client-c/tests/c/layout.c; do
    cc -D_GNU_SOURCE -O2 -pthread -Iclient-c/include -o "$root/bin/$(basename $source .c)" $source "$root/lib/libleasehold.so.0"
done
strip "$root"/bin/lease* "$root"/lib/*
ldd "$root"/bin/{lease*,chrt} | grep -oE '\s/\S+' | sort -u | xargs cp --parents --target-directory "$root"
(cd "$root" && find . | cpio --quiet --create --format=newc) >"$work/initrd"
truncate --size 2G "$work/disk"
mkfs.ext4 -q -O ^orphan_file "$work/disk"

timeout 20m qemu-system-x86_64 -nodefaults -nographic -serial stdio -no-reboot -cpu max -smp 4 -m 3G \
    -kernel "$kernel" -initrd "$work/initrd" -append 'console=ttyS0 quiet panic=-1 isolcpus=2,3' \
    -drive "file=$work/disk,format=raw,if=none,id=disk,cache=unsafe" -device nvme,drive=disk,serial=1 \
    </dev/null | tee "$work/console"
grep -q '^all checks passed' "$work/console"
