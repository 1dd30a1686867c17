description: gRPC gateway of Leasehold, a distributed lock service
section: net
overrides:
  deb:
    depends: ["libc6 (>= ${GLIBC})"]
  rpm:
    depends: ["glibc >= ${GLIBC}"]
scripts:
  preremove: grpc-removing.sh
