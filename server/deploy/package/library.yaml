description: C client of Leasehold, a distributed lock service
section: libs
deb:
  triggers:
    activate_noawait: [ldconfig]
overrides:
  deb:
    depends: ["libc6 (>= ${GLIBC})"]
  rpm:
    depends: ["glibc >= ${GLIBC}"]
    # Programs that rpmbuild packs require this.
    provides: ["libleasehold.so.0()(64bit)"]
