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
