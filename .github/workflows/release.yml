# Turns a version tag into a draft release. The steps are in .ci/release.
name: Release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+"]

permissions:
  contents: read

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    container:
      image: rust:1.100-bookworm
      # The tests use io_uring, namespaces and containers, and expect orphans to be reaped.
      options: --privileged --init
      # The tests keep containers in /tmp, which does not work on the overlay of Docker's own files.
      volumes:
        - /tmp
    env:
      CARGO_INCREMENTAL: 0
    # No cache: a release is built from its sources alone.
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # the tests upgrade from earlier releases
          persist-credentials: false
      - run: git config --system --add safe.directory '*'
      - run: .ci/release notes "$GITHUB_REF_NAME"
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: .ci/toolchains /opt/toolchains && echo /opt/toolchains/bin >>"$GITHUB_PATH"
      - run: .ci/release build
      - uses: actions/upload-artifact@v7
        with:
          name: dist
          path: target/dist
          if-no-files-found: error

  try:
    needs: build
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          name: dist
          path: target/dist
      - run: .ci/release try

  draft:
    needs: try
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write # creates the release
      id-token: write # signs the provenance
      attestations: write # stores it
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          name: dist
          path: target/dist
      - uses: actions/attest-build-provenance@v4
        with:
          subject-checksums: target/dist/SHA256SUMS
      - run: .ci/release draft "$GITHUB_REF_NAME"
        env:
          GH_TOKEN: ${{ github.token }}
