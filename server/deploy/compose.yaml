# Three nodes with TLS, which other containers reach as lock-1, lock-2 and lock-3:
#
#   leaseholdd init --shared lock-1 lock-2 lock-3
#   FILES_GID=$(id -g) docker compose up -d
#
# Then open the new installation from such a container, with that directory mounted: leaseholdd open --dir DIR
name: leasehold

x-node: &node
  image: leasehold:0.12.0
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  # For io_uring instead of epoll, add seccomp=./seccomp.json.
  security_opt: [no-new-privileges]
  # The group of the files that `init` wrote. A rootless engine shows yours as 0.
  group_add: ["${FILES_GID:-0}"]
  mem_limit: 512m
  healthcheck:
    test:
      - CMD
      - bash
      - -c
      - exec 3<>/dev/tcp/127.0.0.1/7402 && printf 'GET /readyz HTTP/1.0\r\n\r\n' >&3 && grep -q '^ready' <&3
    interval: 5s

x-files: &files ./leasehold/nodes/all:/etc/leasehold:ro,z

services:
  lock-1: { <<: *node, hostname: lock-1, volumes: [*files, "data-1:/var/lib/leasehold"] }
  lock-2: { <<: *node, hostname: lock-2, volumes: [*files, "data-2:/var/lib/leasehold"] }
  lock-3: { <<: *node, hostname: lock-3, volumes: [*files, "data-3:/var/lib/leasehold"] }

volumes: { data-1: {}, data-2: {}, data-3: {} }
