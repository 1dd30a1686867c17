#!/bin/sh
# Stops the gateway, unless this is an upgrade. dpkg passes `remove`, rpm the number of versions left.
set -e

case "$1" in
remove | 0)
    if [ -d /run/systemd/system ]; then systemctl disable --now leasehold-grpc || true; fi
    ;;
esac
