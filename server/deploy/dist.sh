#!/usr/bin/env bash
# Builds archives, deb and rpm packages, the wheel and the jars into target/dist. `make dist` runs it, with
# the tools of requirements.txt on the PATH.
#
#   --check         stops before the compiler, and leaves target/dist as it is
#   TARGET=MACHINE  also builds for aarch64 or x86_64, and puts the libraries of both machines into the jar
set -euo pipefail
shopt -s nullglob
umask 022
cd "$(dirname "$0")/../.."
. server/deploy/build.sh
out=$PWD/target/dist/ stages=$PWD/target/dist-stage prepared=$PWD/target/dist-prepared
notices=$prepared/THIRD-PARTY.txt.gz

VERSION=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)
MAINTAINER=${MAINTAINER:-Leasehold maintainers}
export VERSION MAINTAINER

case $* in
'') only_check=false ;;
--check) only_check=true ;;
*) echo "Usage: $0 [--check]" >&2 && exit 2 ;;
esac

# The other machine comes first, so that a missing toolchain is noticed at once.
machines=("$host")
case ${TARGET:-$host} in
"$host" | "$host-unknown-linux-gnu") ;;
aarch64 | aarch64-unknown-linux-gnu | x86_64 | x86_64-unknown-linux-gnu) machines=("${TARGET%%-*}" "$host") ;;
*) echo "TARGET is '$TARGET'; it must be aarch64 or x86_64." >&2 && exit 2 ;;
esac

# for_each_machine FUNCTION
for_each_machine() {
    local each
    for each in "${machines[@]}"; do
        aim_at "$each"
        stage=$stages/$machine suffix=$VERSION-linux-$machine
        "$1"
    done
}

compile() {
    if [ "$machine" = "$host" ]; then
        "$deploy/nodes.sh"
        "$deploy/library.sh"
    else
        hash "$tools"{gcc,objcopy} || { echo "Install them; on Debian: gcc-${machine/_/-}-linux-gnu" >&2; exit 1; }
        # Without profiles, because instrumented code could not run here.
        build --profile shipped --workspace --bin leaseholdd
        build --profile shipped-capi -p leasehold-c --lib
    fi
    build --profile shipped --workspace --bin leasehold --bin leasehold-grpc
}

# check_glibc FILE: fails if the file needs a glibc above the floor.
check_glibc() {
    local needed
    needed=$( ("${tools}objdump" -T "$1" | grep -oP 'GLIBC_\K[0-9.]+' || true; echo $GLIBC) | sort -V | tail -n 1)
    [ "$needed" = $GLIBC ] || { echo "$1 needs glibc $needed" >&2; exit 1; }
}

# check_pages FILE: fails if the file could not be loaded with the largest pages of Arm, which have 64 KiB.
check_pages() {
    local alignment
    [ "$machine" = aarch64 ] || return 0
    alignment=$(readelf -lW "$1" | awk '$1 == "LOAD" { print $NF }' | sort -g | head -n 1)
    ((alignment >= 65536)) || { echo "$1 is aligned for pages of only $((alignment)) bytes" >&2; exit 1; }
}

# check_guest FILE: fails if the C library would use its host's allocator, or dismantle its cryptography at exit.
check_guest() {
    if "${tools}nm" --dynamic --undefined-only "$1" | grep -E 'sdallocx|OPENSSL_' ||
        "${tools}readelf" --sections --wide "$1" | grep -F .fini_array; then
        echo "$1 must not have the above; see client-c/build.rs" >&2
        exit 1
    fi
}

# split PROFILE FILE: puts a stripped copy into the stage's `built`, and the symbols into `debug`.
split() {
    local from=target/$triple/$1/$2 debug=$stage/debug/${2/_c.so/.so}.debug
    "${tools}objcopy" --only-keep-debug --compress-debug-sections "$from" "$debug"
    "${tools}objcopy" --strip-all --add-gnu-debuglink="$debug" "$from" "$stage/built/$2"
    check_glibc "$from"
    check_pages "$from"
}

strip_all() {
    mkdir -p "$stage"/{built,debug}
    split shipped leaseholdd
    split shipped leasehold
    split shipped leasehold-grpc
    split shipped-capi libleasehold_c.so
    check_guest "$stage/built/libleasehold_c.so"
    "${tools}objcopy" --strip-debug -R .llvmbc -R .llvmcmd "target/$triple/shipped-capi/libleasehold_c.a" \
        "$stage/built/libleasehold_c.a"
}

third_party() {
    "$deploy/notices.py" "$(IFS=,; echo "${machines[*]}")" leasehold-{server,cli,grpc,c}
    printf '\n==== %s\n' "Mozilla's CA certificates, only in the image: MPL-2.0, whose text is above, under bitmaps"
}

# licences DIR
licences() {
    install -D -m 644 -t "$1" LICENSE-APACHE LICENSE-MIT "$notices"
}

# staged_install DIRECTORY TARGET VARIABLE...: runs a Makefile's installation on the stripped files.
staged_install() {
    make -s -C "$1" "${@:2}" CARGO=true BINUTILS="$tools" BUILT="$stage/built" CLI="$stages/$host/built/leasehold"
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
    licences "$stage/debug"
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
    package "$format" headers "$4" usr/include usr/share/libleasehold "$lib"/{libleasehold.so,libleasehold.a,pkgconfig,cmake}
}

# The other machine only leaves its libraries for the jar, which this one then builds.
jars() {
    if ! make -s -C client-c/java jdk 2>/dev/null; then
        echo 'The Java library was left out. To build it, install Maven and JDK 25 or newer, and set JAVA_HOME.' >&2
        return
    fi
    local shim=$stage/built/libleasehold_jni.so
    local inputs=(LIBRARY="$stage/built/libleasehold_c.so" SHIM="$shim" NATIVE="$stages/native")
    if [ "$machine" = "$host" ]; then
        make -s -C client-c/java dist OUT="$out" REPOSITORY="$stages/maven" NOTICES="$notices" "${inputs[@]}"
        suffix=$VERSION archive leasehold-maven "$stages/maven"
    else
        make -s -C client-c/java native MACHINE="$machine" "${inputs[@]}"
    fi
    check_glibc "$shim"
    check_pages "$shim"
}

pack() {
    archives
    packages deb "usr/lib/$machine-linux-gnu" libleasehold0 libleasehold-dev
    packages rpm usr/lib64 libleasehold libleasehold-devel
    MAKEFLAGS="-s CARGO=true BINUTILS=$tools BUILT=$stage/built" \
        python3 -m pip wheel --quiet --no-index --no-deps --no-cache-dir --wheel-dir "$out" client-c/python
}

# Makes all that needs no compiler. It runs first, so that a fault here shows within seconds.
prepare() {
    local files=$prepared/files
    hash cargo-zigbuild nfpm objcopy objdump readelf
    rm -rf "$prepared"
    mkdir -p "$files"
    third_party | gzip -9n >"$notices"
    cp "$deploy"/{Dockerfile,compose.yaml,kubernetes.yaml,rollout.sh,seccomp.json} "$files"
    tar -C "$deploy" --dereference --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$SOURCE_DATE_EPOCH" \
        --transform 's,^chart,leasehold,;s,^LICENSE,leasehold/&,' -c chart -C "$root" LICENSE-{APACHE,MIT} |
        compress >"$files/leasehold-$VERSION.tgz"
    install -m 644 "$(python3 -m certifi)" "$files/ca-certificates.crt"
}

prepare
if $only_check; then exit; fi
for_each_machine compile

rm -rf "$stages" "$out"
mkdir -p "$out" "$stages/native"
for_each_machine strip_all
for_each_machine jars
for_each_machine pack
cp "$prepared"/files/* "$out"

cd "$out"
sums=$(sha256sum -- *)
echo "$sums" >SHA256SUMS
ls -l
