# Runs each stage of .ci/run as a job. The extended stage runs weekly, or by hand.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 3 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  stage:
    name: ${{ matrix.stage }}
    strategy:
      fail-fast: false
      matrix:
        stage: >-
          ${{ fromJSON((github.event_name == 'push' || github.event_name == 'pull_request')
          && '["lint", "quick", "slow", "upgrade", "costs"]' || '["extended"]') }}
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ matrix.stage == 'extended' && 360 || 90 }}
    container:
      image: rust:1.100-bookworm
      # The tests use io_uring, namespaces and loop devices, and expect orphans to be reaped.
      options: --privileged --init
      # The tests keep containers in /tmp, which does not work on the overlay of Docker's own files.
      volumes:
        - /tmp
    env:
      LEASEHOLD_CI_CACHE: /var/cache/leasehold-ci
      CARGO_INCREMENTAL: 0 # its files would not fit into the cache
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # the linters and the upgrade tests read earlier releases
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: .ci/toolchains /opt/toolchains && echo /opt/toolchains/bin >>"$GITHUB_PATH"
      - uses: actions/cache@v6
        with:
          path: |
            ${{ env.LEASEHOLD_CI_CACHE }}
            /usr/local/cargo/registry
          key: ${{ matrix.stage }}-${{ hashFiles('Cargo.lock', 'Cargo.toml', '.ci/install') }}
          restore-keys: ${{ matrix.stage }}-
      - run: git config --system --add safe.directory '*'
      - run: rustup component add clippy rustfmt
      - run: .ci/run ${{ matrix.stage }}
