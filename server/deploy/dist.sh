#!/usr/bin/env bash
# Builds archives, deb and rpm packages, the wheel and the jars into target/dist. `make dist` runs it, with
# the tools of requirements.txt on the PATH.
set -euo pipefail
shopt -s nullglob
umask 022
cd "$(dirname "$0")/../.."
. server/deploy/build.sh
out=$PWD/target/dist/ stage=$PWD/target/dist-stage

VERSION=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)
MAINTAINER=${MAINTAINER:-Leasehold maintainers}
export VERSION MAINTAINER
suffix=$VERSION-linux-$machine

# check_glibc FILE: fails if the file needs a glibc above the floor.
check_glibc() {
    local needed
    needed=$( (objdump -T "$1" | grep -oP 'GLIBC_\K[0-9.]+' || true; echo $GLIBC) | sort -V | tail -n 1)
    [ "$needed" = $GLIBC ] || { echo "$1 needs glibc $needed" >&2; exit 1; }
}

# split PROFILE FILE: puts a stripped copy into the stage's `built`, and the symbols into `debug`.
split() {
    local from=target/$triple/$1/$2 debug=$stage/debug/${2/_c.so/.so}.debug
    objcopy --only-keep-debug --compress-debug-sections "$from" "$debug"
    objcopy --strip-all --add-gnu-debuglink="$debug" "$from" "$stage/built/$2"
    check_glibc "$from"
}

# Prints the licences of the crates that are linked in.
third_party() {
    local name version licence
    cargo tree --locked -e normal,no-proc-macro --prefix none --format '{p} {l}' \
        -p leasehold-server -p leasehold-cli -p leasehold-grpc -p leasehold-c | sed '/^leasehold/d; /^$/d; s/ (\*)$//' | sort -u |
        while read -r name version licence; do
            printf '\n==== %s %s: %s\n\n' "$name" "$version" "$licence"
            cat /dev/null "${CARGO_HOME:-$HOME/.cargo}"/registry/src/*/"$name-${version#v}"/{LICEN[CS]E,COPYING,NOTICE}* 2>/dev/null || true
        done
}

# licences DIR
licences() {
    install -D -m 644 -t "$1" LICENSE-APACHE LICENSE-MIT "$stage/THIRD-PARTY.txt.gz"
}

# staged_install DIRECTORY TARGET VARIABLE...: runs a Makefile's installation on the stripped files.
staged_install() {
    make -s -C "$1" "${@:2}" CARGO=true BUILT="$stage/built"
}

# install_shim DIR: adds Java's JNI shim to the C library, if the jar was built.
install_shim() {
    if [ -e "$stage/built/libleasehold_jni.so" ]; then install -t "$1" "$stage/built/libleasehold_jni.so"; fi
}

compress() {
    python3 -c 'import deflate, sys; sys.stdout.buffer.write(deflate.gzip_compress(sys.stdin.buffer.read(), 12))'
}

# archive NAME DIR
archive() {
    tar -C "$2" --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$SOURCE_DATE_EPOCH" \
        --transform "s,^\.,$1-$suffix,S" -c . | compress >"$out$1-$suffix.tar.gz"
}

archives() {
    local programs=$stage/programs/usr/local library=$stage/library/usr/local
    staged_install . install-programs DESTDIR="$stage/programs" PREFIX=/usr/local
    staged_install client-c install DESTDIR="$stage/library" PREFIX=/usr/local
    install_shim "$library/lib"
    licences "$programs/share/doc/leasehold"
    licences "$library/share/doc/libleasehold"
    archive leasehold "$programs"
    archive libleasehold "$library"
    archive leasehold-debug "$stage/debug"
}

# package FORMAT CONFIGURATION NAME PATTERN...: packs these files of the format's stage.
package() {
    local format=$1 configuration=$deploy/package/$2.yaml name=$3 pattern
    local tree=$stage/$format-$name/tree
    mkdir -p "$tree"
    for pattern in "${@:4}"; do
        # shellcheck disable=SC2086 # a pattern
        (cd "$stage/$format" && cp -a --parents $pattern "$tree")
    done
    licences "$tree/usr/share/doc/$name"
    cp "$deploy"/package/*.sh "$deploy/needrestart.conf" "$tree/.."
    cat "$deploy/package/common.yaml" "$configuration" >"$tree/../nfpm.yaml"
    (cd "$tree/.." && NAME=$name ARCH=$machine nfpm package --packager "$format" --target "$out")
}

# packages FORMAT LIBDIR LIBRARY HEADERS: the last two are the names of the C library's packages.
packages() {
    local format=$1 lib=$2 all=$stage/$1
    staged_install . install-programs DESTDIR="$all" PREFIX=/usr
    staged_install client-c install DESTDIR="$all" PREFIX=/usr LIBDIR="/$lib"
    install_shim "$all/$lib"
    gzip -9n "$all"/usr/share/man/man1/*
    if [ "$format" = deb ]; then mv "$all"/usr/share/zsh/{site-functions,vendor-completions}; fi
    package "$format" server leasehold-server usr/bin/leaseholdd usr/lib/systemd/system/leaseholdd.service \
        usr/share/leasehold/{alerts.yml,dashboard.json}
    package "$format" grpc leasehold-grpc usr/bin/leasehold-grpc usr/lib/systemd/system/leasehold-grpc.service \
        usr/share/leasehold/leasehold.proto
    package "$format" cli leasehold usr/bin/leasehold usr/share/{doc/leasehold,man,bash-completion,zsh,fish}
    package "$format" library "$3" "$lib/libleasehold.so.* $lib/libleasehold_jni*"
    package "$format" headers "$4" usr/include "$lib"/{libleasehold.so,libleasehold.a,pkgconfig,cmake}
}

jars() {
    if make -s -C client-c/java jdk 2>/dev/null; then
        make -s -C client-c/java dist OUT="$out" LIBRARY="$stage/built/libleasehold_c.so" \
            NOTICES="$stage/THIRD-PARTY.txt.gz" SHIM="$stage/built/libleasehold_jni.so"
        check_glibc "$stage/built/libleasehold_jni.so"
    else
        echo 'The Java library was left out. To build it, install Maven and JDK 17 or newer, and set JAVA_HOME.' >&2
    fi
}

"$deploy/nodes.sh"
build --profile shipped -p leasehold-server -p leasehold-cli --bin leasehold
build --profile shipped -p leasehold-grpc --bins
build --profile shipped-capi -p leasehold-c --lib

rm -rf "$stage" "$out"
mkdir -p "$out" "$stage"/{built,debug}
split shipped leaseholdd
split shipped leasehold
split shipped leasehold-grpc
split shipped-capi libleasehold_c.so
objcopy --strip-debug -R .llvmbc -R .llvmcmd "target/$triple/shipped-capi/libleasehold_c.a" "$stage/built/libleasehold_c.a"
third_party | gzip -9n >"$stage/THIRD-PARTY.txt.gz"

jars
archives
packages deb "usr/lib/$machine-linux-gnu" libleasehold0 libleasehold-dev
packages rpm usr/lib64 libleasehold libleasehold-devel
MAKEFLAGS="-s CARGO=true BUILT=$stage/built" \
    python3 -m pip wheel --quiet --no-index --no-deps --no-cache-dir --wheel-dir "$out" client-c/python
cp "$deploy"/{Dockerfile,compose.yaml,kubernetes.yaml,rollout.sh,seccomp.json} "$out"
install -m 644 "$(python3 -m certifi)" "$out/ca-certificates.crt"

cd "$out"
sums=$(sha256sum -- *)
echo "$sums" >SHA256SUMS
ls -l
