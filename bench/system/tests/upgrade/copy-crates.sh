#!/usr/bin/env bash
# Copies the builds of other people's crates from one profile's directory, such as target/debug, to another.
# Our own crates stay behind: cargo judges them by their sources' dates, and could take them for current.
#
# Usage: copy-crates.sh FROM TO
set -euo pipefail
from=$1
[ -d "$from/.fingerprint" ] || exit 0
mkdir -p "$2"
to=$(realpath "$2")
cd "$from"
shopt -s nullglob

files=()
for unit in .fingerprint/*; do
    # The names of all files of one compilation have the same hash.
    [[ $unit = */leasehold* ]] || files+=("$unit" {build,deps}/*-"${unit##*-}"*)
done
# The dates must be kept, because cargo compares them.
[ ${#files[@]} = 0 ] || cp --archive --parents --no-clobber --target-directory "$to" "${files[@]}"
