#!/bin/sh
# Turns Cargo's archive into one that defines only the names `leasehold_*`. Cargo's also defines Rust's
# runtime and parts of libm, which would replace the program's own or clash with another Rust library.
#
# Usage: static-library.sh FROM TO    BINUTILS is a prefix for the tools, such as aarch64-linux-gnu-
set -eu

from=${1:?usage: static-library.sh FROM TO}
to=${2:?usage: static-library.sh FROM TO}
tools=${BINUTILS:-}
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# With bitcode in them, the tools would pass the objects to a plugin of another LLVM.
"${tools}objcopy" -R .llvmbc -R .llvmcmd "$from" "$work/all.a"
"${tools}readelf" --syms --wide "$work/all.a" |
    awk '$5 == "GLOBAL" && $7 != "UND" && $8 ~ /^leasehold_/ { print "--undefined=" $8 }' >"$work/roots"
[ -s "$work/roots" ] || { echo "$0: $from defines no name leasehold_*" >&2; exit 1; }
# Within one object, a name can be local. Groups are dissolved, or the linker could keep another library's copy.
# Only weak references lead to src/allocator.c, so one of its names is a root too.
"${tools}ld" --relocatable --force-group-allocation "@$work/roots" --undefined=sdallocx -o "$work/leasehold.o" "$work/all.a"
# AWS-LC gets no destructors: see no-destructors.ld.
"${tools}objcopy" --wildcard --keep-global-symbol='leasehold_*' --remove-section='.fini_array*' "$work/leasehold.o"
"${tools}ar" rcsD "$work/libleasehold.a" "$work/leasehold.o"
install -m 644 "$work/libleasehold.a" "$to"
