# shellcheck shell=bash disable=SC2154
# Profile-guided optimisation. nodes.sh and library.sh source this file after build.sh.
#
#   PGO_PROFILES=DIRECTORY  uses the profiles of an earlier build that are there, and trains only the others
profiles=$root/target/profiles
llvm=$(rustc -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')

# The format of raw profiles changes with LLVM's major version.
find_profdata() {
    local program
    for program in {"$(rustc --print target-libdir)/../bin/",}llvm-profdata "llvm-profdata-$llvm"; do
        if [[ $("$program" merge --version 2>/dev/null) = *"LLVM version $llvm."* ]]; then
            echo "$program"
            return
        fi
    done
    return 1
}

# build_with FLAG ARGUMENT...: a profile matches only if nothing but the flag differs between the two builds.
build_with() {
    PGO_FLAG=$1 RUSTC_WORKSPACE_WRAPPER=$deploy/rustc-pgo.sh build "${@:2}"
}

# build_guided NAME TRAINING ARGUMENT...: builds with Cargo's arguments. The function TRAINING runs the instrumented build.
build_guided() {
    local name=$1 training=$2 arguments=("${@:3}") profdata
    local earlier=${PGO_PROFILES:-}/$name.profdata raw=$profiles/raw
    if [[ ${PGO_PROFILES:-} && -e $earlier ]]; then
        build_with "-Cprofile-use=$(realpath "$earlier")" "${arguments[@]}"
    elif profdata=$(find_profdata); then
        build_with -Cprofile-generate "${arguments[@]}"
        rm -rf "$raw"
        mkdir -p "$raw"
        LLVM_PROFILE_FILE=$raw/%p.profraw "$training"
        local recorded=("$raw"/*.profraw)
        [ -s "${recorded[0]:-}" ] || { echo "The instrumented $name wrote no profile to $raw." >&2; exit 1; }
        "$profdata" merge -o "$profiles/$name.profdata" "${recorded[@]}"
        rm -r "$raw"
        build_with "-Cprofile-use=$profiles/$name.profdata" "${arguments[@]}"
    else
        echo "Building $name without profile-guided optimisation: found no llvm-profdata of LLVM $llvm." \
            "To install it: rustup component add llvm-tools" >&2
        build "${arguments[@]}"
    fi
}
