#!/bin/sh
# Deploys a version of a service once its earlier deployments have finished:
#
#     deploy.sh shop 1.4.2 ansible-playbook shop.yml
#
# Exits with the command's exit code, or with 120 after waiting for an hour.
set -eu
service=$1 version=$2
shift 2
exec leasehold lock "deploy/$service" --value "$version" --wait 1h \
    --signal-command-only --leave-daemons -- "$@"
