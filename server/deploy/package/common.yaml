# dist.sh puts this in front of each package's own file, and runs nfpm beside the package's `tree`.
name: ${NAME}
version: ${VERSION}
arch: ${ARCH}
license: MIT OR Apache-2.0
maintainer: ${MAINTAINER}
contents:
  - { src: tree/usr, dst: /usr, type: tree }
