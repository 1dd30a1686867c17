  # Continues the `contents` of common.yaml.
  - src: needrestart.conf
    dst: /etc/needrestart/conf.d/leasehold.conf
    type: config|noreplace
    file_info: { mode: 0644 }
description: Server of Leasehold, a distributed lock service
section: net
recommends: [leasehold]
scripts:
  postinstall: server-installed.sh
  preremove: server-removing.sh
overrides:
  deb:
    depends: ["libc6 (>= ${GLIBC})", passwd]
  rpm:
    depends: ["glibc >= ${GLIBC}", /usr/sbin/useradd]
