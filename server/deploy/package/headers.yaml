description: Header and static library of Leasehold's C client
section: libdevel
overrides:
  deb:
    depends: ["libleasehold0 (= ${VERSION})"]
  rpm:
    depends: ["libleasehold = ${VERSION}"]
