#!/bin/sh
# A file on a shared disk that one holder of a lock at a time may change:
#     leasehold lock plans/today -- ./file.sh /shared/plan COMMAND...
# The command gets the file on its standard input, and prints the new one. Without a command, this
# prints the file, also outside a lock.
#
# NAME.TOKEN is a version, and the highest counts; the others may be deleted at any time.
# Before the first version, NAME itself counts, if it exists. It is never changed.
# NAME.FLOOR.fence refuses lower tokens. NAME.TOKEN.draft-PID is a version that is being written.
set -eu
export LC_ALL=C
case $1 in /*) name=$1 ;; *) name=./$1 ;; esac
shift
last=
digits=$(printf '%019d' 0 | sed 's/0/[0-9]/g')
refuse() {
    echo "token $LEASEHOLD_TOKEN is refused: the lock of $name has passed on" >&2
    exit 1
}

# A lock of several keys may leave these unset.
if [ "${LEASEHOLD_TOKENS-}" ]; then
    : "${LEASEHOLD_TOKEN:?set it to the right one of LEASEHOLD_TOKENS}" "${LEASEHOLD_FLOOR:?set it to the right one of LEASEHOLD_FLOORS}"
fi
if [ $# != 0 ] || [ "${LEASEHOLD_TOKEN-}" ]; then
    token=$(printf '%019d' "${LEASEHOLD_TOKEN:?run this under a lock}")
    floor=$(printf '%019d' "${LEASEHOLD_FLOOR:-$LEASEHOLD_TOKEN}")
    if [ $# != 0 ]; then floor=$token; fi # a writer shares the file with nobody
    draft=$name.$token.draft-$$
    trap 'rm -f "$draft"' EXIT
    # Both files are made before the directory is read. So either this finds a successor's fence, or
    # the successor finds this draft and deletes it.
    if [ $# != 0 ]; then exec 5> "$draft"; fi
    [ -e "$name.$floor.fence" ] || : > "$name.$floor.fence"
    for file in "$name".$digits "$name".$digits.fence "$name".$digits.draft*; do
        number=${file#"$name".}
        number=${number%%.*}
        if [ "$number" = "$digits" ]; then continue; fi # no file has such a name
        if [ "$number" -gt "$token" ]; then refuse; fi
        if [ "$number" -lt "$floor" ] && [ "$file" != "$name.$number" ]; then rm -f "$file"; fi
    done
    last=/dev/null
fi
if [ -e "$name" ]; then last=$name; fi
for file in "$name".$digits; do
    if [ -e "$file" ]; then last=$file; fi
done
if [ $# = 0 ]; then exec cat "${last:?$name was never written}"; fi

# A version is as private as the one before.
if [ -f "$last" ] && [ "$(stat -Lc %a "$last")" != "$(stat -Lc %a /dev/fd/5)" ]; then chmod "$(stat -Lc %a "$last")" /dev/fd/5; fi
"$@" < "$last" >&5
mv "$draft" "$name.$token" || { [ -e "$draft" ] || refuse; exit 1; }
