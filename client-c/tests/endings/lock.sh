#!/usr/bin/env bash
# See tests/library/languages/handovers.rs. In place of a close, the command exits before its child.
case $5 in
Error) work='echo working; read -r; exit 3' ;;
Cancellation) work='echo working; read -r; kill -KILL $$' ;;
Close) work='exec 3<&0; { echo working; read -r -u 3; } &' ;;
*) work='trap "" INT; echo working; read -r' ;;
esac
exec "$LEASEHOLD" lock --endpoints "$1" "$2" --ttl "$3ms" --lock-delay "$4ms" --quiet -- bash -c "$work"
