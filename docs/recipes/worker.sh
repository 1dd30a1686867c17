#!/bin/sh
# Runs a command as soon as a permit is free:
#
#     ls *.png | xargs -n 1 -P 8 worker.sh convert-image
set -eu
exec leasehold lock workers/images --permits 1 --of 3 -- "$@"
