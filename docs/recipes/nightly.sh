#!/bin/sh
# Runs a command once a night, although cron starts this script on every machine:
#
#     0 2 * * *   nightly.sh /srv/reports make-report
#
# The command's output becomes a file in the directory, which all machines must share.
set -eu
RESULT=$1/$(date +%F)
export RESULT
shift
exec leasehold lock jobs/nightly --wait 6h -- bash -euo pipefail -c '
    if [ -e "$RESULT" ]; then exit; fi          # another machine has done it
    "$@" | cat > "$RESULT.$LEASEHOLD_TOKEN"     # waits for all processes that write
    ln "$RESULT.$LEASEHOLD_TOKEN" "$RESULT"     # fails if there is a result by now
    rm "$RESULT.$LEASEHOLD_TOKEN"
' nightly "$@"
