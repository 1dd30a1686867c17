#!/bin/sh
# The two directories belong to no package, so that no upgrade, removal or purge touches them.
set -e

getent group leasehold >/dev/null || groupadd --system leasehold
getent passwd leasehold >/dev/null || useradd --system --gid leasehold --no-create-home \
    --home-dir /var/lib/leasehold --shell /usr/sbin/nologin leasehold
# Files that are copied into it get its group, by which the service reads them.
[ -e /etc/leasehold ] || install -d -m 2750 -g leasehold /etc/leasehold
[ -e /var/lib/leasehold ] || install -d -m 700 -o leasehold -g leasehold /var/lib/leasehold

if [ -d /run/systemd/system ]; then
    systemctl daemon-reload || true
    # Automatic upgrades could restart all nodes at once.
    if systemctl --quiet is-active leaseholdd; then
        echo "leaseholdd keeps running the old version until \`systemctl restart leaseholdd\`;"
        echo "restart one node at a time."
    fi
fi
