# Run `make` to list the targets.

CARGO ?= cargo
T ?= 15m
N ?= 40
FROM ?= 0
TIMES ?= 10
PREFIX ?= /usr/local
PROFILE ?= release
BUILT ?= target/$(PROFILE:dev=debug)
CLI = $(BUILT)/leasehold
ROOT := $(DESTDIR)$(PREFIX)
PEERS ?= target/tools/peers
RELEASE := 188f71dd
RELEASE_DIR := $(CURDIR)/target/releases/$(RELEASE)

# `make test-all` builds with the feature that the tests of backups in an object store need.
FEATURES ?=
WORKSPACE = --workspace $(if $(FEATURES),--features $(FEATURES))
TEST = $(CARGO) test --locked $(WORKSPACE) --no-fail-fast
# $(call tier,NAME) runs the tests that are marked `#[ignore = "NAME"]`.
tier = $(TEST) --tests --config 'target."cfg(unix)".runner = ["$(CURDIR)/.ci/tier", "$(1)"]'

.PHONY: help build install install-programs demo dev test test-all test-epoll test-compute test-slow test-system \
	test-external test-alone test-newest test-kafka test-maxima test-recovery test-layouts test-kernel test-monoio optimised upgrade previous-release lint deny advisories oldest-rust verify fix bench release \
	peers compare storage sick network costs takeover torture sim mutants hostile s3 docs api-docs clean dist test-dist shipped bench-programs \
	bench-peers bench-c instructions takeover-silent crates fuzz lint-fuzz

help: ## Lists the targets.
	@grep -E '^[a-z0-9-]+:.*##' $(MAKEFILE_LIST) | sed -E 's/:.*## /\t/' | expand -t 15

# With the tests, so that `cargo test` finds everything built with the same features.
build: ## Builds all programs, libraries and tests (debug).
	$(CARGO) build --locked $(WORKSPACE) --lib --bins --examples --tests

install: ## Installs programs, manual, completions, services and the C library below PREFIX=/usr/local.
	$(CARGO) build --locked --profile $(PROFILE) -p leasehold-server -p leasehold-cli --bins
	$(CARGO) build --locked --profile $(PROFILE) -p leasehold-grpc
	$(MAKE) -C client-c install
	$(MAKE) install-programs

# Without building. BUILT is where the programs are, and CLI a `leasehold` that runs on this machine.
install-programs:
	install -d $(ROOT)/bin $(ROOT)/share/bash-completion/completions \
		$(ROOT)/share/zsh/site-functions $(ROOT)/share/fish/vendor_completions.d $(ROOT)/share/leasehold \
		$(ROOT)/lib/systemd/system
	install -m 755 $(BUILT)/leasehold $(BUILT)/leaseholdd $(BUILT)/leasehold-grpc $(ROOT)/bin
	$(CLI) man $(ROOT)/share/man/man1
	$(CLI) completions bash > $(ROOT)/share/bash-completion/completions/leasehold
	$(CLI) completions zsh > $(ROOT)/share/zsh/site-functions/_leasehold
	$(CLI) completions fish > $(ROOT)/share/fish/vendor_completions.d/leasehold.fish
	install -m 644 docs/monitoring/* client-rs/grpc/leasehold.proto server/deploy/needrestart.conf \
		$(ROOT)/share/leasehold
	find docs -type f ! -path 'docs/book/*' ! -name '*.pyc' -exec install -D -m 644 {} $(ROOT)/share/doc/leasehold/{} ';'
	find docs -type f ! -path 'docs/book/*' -perm -u+x -exec chmod 755 $(ROOT)/share/doc/leasehold/{} ';'
	for unit in leaseholdd.service leasehold-grpc.service; do \
		sed 's|/usr/local|$(PREFIX)|' server/deploy/$$unit > $(ROOT)/lib/systemd/system/$$unit || exit; done

DIST_TOOLS := $(CURDIR)/target/tools/dist

dist: $(DIST_TOOLS)/installed ## Builds archives, deb and rpm packages, the wheel and the jar into target/dist, also for TARGET=aarch64; needs Python.
	PATH="$(DIST_TOOLS)/bin:$$PATH" server/deploy/dist.sh

shipped: $(DIST_TOOLS)/installed ## Builds only the leaseholdd of `make dist`, optimised with a profile, into target/nodes.
	PATH="$(DIST_TOOLS)/bin:$$PATH" server/deploy/nodes.sh

test-dist: dist previous-release ## Installs and uses them, in containers and from git, or ONLY=PATTERN; needs root and Debian.
	$(MAKE) previous-release RELEASE=40add644
	$(DIST_TOOLS)/bin/python -m unittest discover -v -s server/deploy/tests $(if $(ONLY),-k $(ONLY))

# A tool's file `installed` is a copy of the list that it was installed from. So a fresh clone, whose files are all
# new, can use the tools in CI's cache.
define install-python-packages
	cmp -s $< $@ || { python3 -m venv --clear "$$(realpath -m $(@D))" && $(@D)/bin/pip install --quiet --requirement $<; }
	cp $< $@
endef

$(DIST_TOOLS)/installed: server/deploy/requirements.txt
	$(install-python-packages)

# With an example among its targets, cargo gives the dependencies the features that the tests need. So
# `make test` compiles none of them again.
DEMO = $(CARGO) build --locked $(WORKSPACE) --example demo --bin leaseholdd

demo: ## Shows in under 30 s what Leasehold does, on a real three-node cluster.
	$(DEMO)
	target/debug/examples/demo

dev: ## Starts a local three-node cluster; stop it with Ctrl-C.
	$(DEMO) --bin leasehold
	target/debug/leaseholdd dev

test: build ## Runs the quick tests, which need no root.
	$(TEST)

test-all: ## Runs all tests but test-kernel, test-monoio and test-dist. Some need root or further programs, and are skipped without them.
	$(MAKE) -k test test-epoll test-compute test-system test-slow test-external test-alone upgrade \
		test-newest test-kafka test-maxima test-recovery test-layouts FEATURES=leasehold-system/s3

test-epoll: build ## Repeats the quick tests of real nodes without io_uring, as in a container.
	target/debug/without-io-uring $(TEST) --test smoke --test process --test wal

test-compute: build ## Runs the long searches and simulations.
	$(call tier,compute)
	$(TEST) --test sim -- --no-kept

test-slow: optimised ## Runs the tests that mostly wait.
	$(OPTIMISED) $(call tier,slow)

test-external: optimised ## Runs the tests that need root, or more than Rust, gcc and make.
	$(OPTIMISED) $(call tier,external)

test-alone: optimised ## Runs the tests that need the whole machine, one at a time.
	$(OPTIMISED) $(call tier,alone) -- --test-threads 1

test-newest: optimised ## Tests the Java library on the newest JDK, and the Go library with the newest grpc-go.
	$(OPTIMISED) $(call tier,newest)

test-kafka: optimised ## Runs the Kafka example under faults, beside a real broker.
	$(OPTIMISED) $(call tier,kafka)

test-maxima: optimised ## Passes the largest steps that the limits allow through every consumer.
	$(OPTIMISED) $(call tier,maxima) -- --test-threads 1

test-recovery: optimised ## Runs the manual's recipes through operators' commands and outages, on every kind of cluster.
	$(OPTIMISED) $(call tier,recovery) -- --test-threads 2

test-layouts: optimised ## Holds locks beside spinning threads, with every policy and order of pinning; needs root.
	$(OPTIMISED) $(call tier,layouts) -- --test-threads 1 --nocapture

test-kernel: optimised ## Runs a cluster and clients on Debian's oldest kernel, with isolated CPUs; needs QEMU and BusyBox.
	client-c/tests/kernel/run.sh

# The harness limits how many run at once. Those that need the whole machine wait until the end, each in a thread.
test-system: optimised ## Runs real clusters under load and faults, and beside other systems.
	$(OPTIMISED) $(TEST) --test system -- --test-threads 80

# Unoptimised nodes would take most of those tests' time. The clients are those of the debug build.
OPTIMISED = LEASEHOLD_BIN_DIR=$(CURDIR)/target/optimised
optimised: build
	$(MAKE) release PROFILE=optimised
	ln -sf -t target/optimised ../debug/leasehold ../debug/leasehold-grpc

# With the workspace's versions of the crates that both have.
test-monoio: build ## Tests the Rust library on monoio, which the other builds leave out.
	cp Cargo.lock client-rs/tests/monoio
	LEASEHOLDD=$(CURDIR)/target/debug/leaseholdd $(CARGO) test --manifest-path client-rs/tests/monoio/Cargo.toml \
		--target-dir target/monoio

crates: build ## Packages the five library crates into target/package, and runs a program that uses only those packages.
	client-rs/tests/packaged.sh

upgrade: previous-release ## Upgrades a cluster from RELEASE=188f71dd and back, under load.
	LEASEHOLD_RELEASE_DIR=$(RELEASE_DIR) $(TEST) --test upgrade -- --nocapture

# In 36b3356, the system tests' features belong to leasehold-bench.
previous-release: build
	FEATURES=$(if $(filter 36b3356%,$(RELEASE)),$(FEATURES:leasehold-system/%=leasehold-bench/%),$(FEATURES)) \
		bench/system/tests/upgrade/build-release.sh $(RELEASE) $(RELEASE_DIR)

# In a build directory of their own, because cargo locks it: lints that run beside the tests would hold them up.
LINTING = CARGO_TARGET_DIR=$(CURDIR)/target/lint

lint: target/tools/python/installed target/tools/js/installed ## Lints new files in all languages; needs Python, npm, Helm, a JDK and Go.
	$(LINTING) target/tools/python/bin/python .ci/lint.py --features leasehold-system/s3 $(ARGS)
	PATH="$(CURDIR)/target/tools/helm/bin:$$PATH" server/deploy/check-chart.sh
	$(MAKE) -C client-c/java lint
	$(MAKE) -C client-rs/grpc/go lint
	$(MAKE) -C bench/porcupine lint

target/tools/python/installed: .ci/requirements.txt
	$(install-python-packages)

target/tools/js/installed: .ci/npm-packages.txt
	cmp -s $< $@ || npm install --prefix "$$(realpath -m $(@D))" --save-exact --ignore-scripts --no-audit --no-fund $$(cat $<)
	cp $< $@

DENY = PATH="$(CURDIR)/target/tools/lint/bin:$$PATH" cargo-deny --locked check

deny: ## Checks the licences and sources of all crates; needs cargo-deny.
	$(DENY) licenses sources

advisories: ## Looks for known vulnerabilities in crates and Go modules; needs cargo-deny, Go and the internet.
	$(DENY) advisories; crates=$$?; $(MAKE) -C client-rs/grpc/go advisories && exit $$crates

OLDEST_RUST := $(shell sed -n 's/^rust-version = "\(.*\)"/\1/p' client-rs/Cargo.toml)
OLDEST_BIN := $(wildcard $(CURDIR)/target/tools/rust-$(OLDEST_RUST)/bin)
OLDEST_CRATES = $(shell git grep -l '^rust-version = "$(OLDEST_RUST)"' '*/Cargo.toml' | xargs grep -hm1 '^name' | cut -d'"' -f2)

oldest-rust: ## Checks the Rust library with the oldest Rust that it supports, from target/tools or rustup.
	$(if $(OLDEST_BIN),PATH="$(OLDEST_BIN):$$PATH",rustup run --install $(OLDEST_RUST)) \
		cargo check --locked --all-features --target-dir target/oldest-rust $(addprefix -p ,$(OLDEST_CRATES))

verify: lint test api-docs ## What must pass before a change is merged: lints, quick tests, API documentation.

fix: ## Formats, and applies what clippy can mend by itself.
	$(CARGO) clippy --locked --workspace --all-targets --fix --allow-dirty --allow-staged
	$(CARGO) fmt --all

bench: ## Measures load, latency and failover of a release build.
	$(CARGO) build --locked --workspace --bins --release
	target/release/bench smoke --json target/bench.json

# The programs that measurements need. With PROFILE=optimised, only those that the tests and `make costs` need.
release:
	$(CARGO) build --locked --profile $(PROFILE) -p leasehold-server -p leasehold-bench --bin leaseholdd --bin bench \
		$(if $(filter optimised,$(PROFILE)),,-p leasehold-cli --bin leasehold)

peers: ## Builds the newest etcd, and unpacks ZooKeeper and Redis, in PEERS=target/tools/peers for `make compare`; needs Go.
	bench/install-peers.sh $(PEERS)

# The clients of the comparison.
bench-peers:
	$(CARGO) build --locked --release -p leasehold-bench --bin bench --features peers

bench-programs: bench-peers bench-c
	$(CARGO) build --locked --release -p leasehold-grpc

bench-c:
	$(MAKE) -C client-c build PROFILE=capi
	$(CC) -O2 -Wall -Wextra -Iclient-c/include -o target/release/bench-c bench/src/load/cycles.c \
		target/capi/libleasehold_c.a -lpthread -ldl -lm

COMPARED := 1,rare,256-on-8,256-on-256,one-key

compare: release ## Runs Leasehold beside them, and updates docs/reference/benchmarks.md unless ARGS selects a part; needs protoc.
	$(MAKE) bench-programs
	PATH="$(abspath $(PEERS))/bin:$$PATH" target/release/bench compare --json target/compare.json \
		$(or $(ARGS),--cases $(COMPARED) --rounds 3 --attempts 3 --page docs/reference/benchmarks.md)

storage: release ## Measures latency on each kind of storage beside etcd, and updates that page unless ARGS is set; needs root and FUSE.
	$(MAKE) bench-peers
	PATH="$(abspath $(PEERS))/bin:$$PATH" target/release/bench storage --json target/storage.json \
		$(or $(ARGS),--attempts 3 --page docs/reference/benchmarks.md)

sick: release ## Measures latency under each sickness of the leader beside etcd, and updates that page unless ARGS is set; needs root.
	$(MAKE) bench-peers
	PATH="$(abspath $(PEERS))/bin:$$PATH" target/release/bench sick --json target/sick.json \
		$(or $(ARGS),--page docs/reference/benchmarks.md)

network: release ## Measures latency on links with delay and in three zones beside etcd, with ARGS; needs root.
	$(MAKE) bench-peers
	PATH="$(abspath $(PEERS))/bin:$$PATH" target/release/bench network --json target/network.json $(ARGS)

costs: PROFILE = optimised
costs: release ## Counts system calls, allocations and bytes per operation, and fails on a coarse fault.
	$(BUILT)/bench costs

instructions: release bench-c ## Counts instructions per operation, and leaves the profiles in target/callgrind; needs Valgrind.
	target/release/bench costs --instructions target/callgrind $(ARGS)

takeover: release ## Measures the take-over by the C example under `leasehold guard`.
	$(MAKE) -C client-c build PROFILE=capi
	$(CC) -O2 -DTTL_MS=15000 -Iclient-c/include -o target/release/bench-gateway \
		client-c/examples/gateway.c target/capi/libleasehold_c.a -lpthread -ldl -lm
	target/release/bench takeover $(ARGS)

takeover-silent: release ## Measures the take-over after a machine dies, beside etcd and ZooKeeper, with ARGS; needs root.
	$(MAKE) bench-peers bench-c
	$(CC) -O2 -Wall -Wextra -Iclient-c/include -o target/release/bench-holders \
		bench/src/network/takeover/holders.c target/capi/libleasehold_c.a -lpthread -ldl -lm
	PATH="$(abspath $(PEERS))/bin:$$PATH" target/release/bench takeover silent $(ARGS)

torture: build ## Runs clusters under faults on a private network for T=15m, from SEED; needs root and ip.
	target/debug/torture --time $(T) $(if $(SEED),--seed $(SEED)) $(ARGS)

sim: ## Runs N=40 simulated clusters from seed FROM=0 on, or the one of SEED.
	$(CARGO) test --locked --profile sim -p leasehold-sim --test sim -- \
		$(if $(SEED),--seed $(SEED),--from $(FROM) --seeds $(N))

mutants: build ## Applies faulty patches, one at a time, or ONLY=a,b; a test must notice each.
	target/debug/mutants $(if $(ONLY),--only $(ONLY))

hostile: ## Mutates frames, logs and snapshots TIMES=10 times as often as the tests do, from SEED=1.
	HOSTILE_TIMES=$(TIMES) HOSTILE_SEED=$(or $(SEED),1) WAL_IMAGES_TIMES=$(TIMES) \
		$(CARGO) test --locked --workspace --lib --test protocol --test state --test wal -- \
		hostile images:: --include-ignored --nocapture

fuzz: bench/fuzz/Cargo.lock ## Fuzzes each parser, or ONLY='log batch', for SECONDS=300; needs cargo-fuzz.
	bench/fuzz/run.sh $(or $(SECONDS),300) $(ONLY)

lint-fuzz: bench/fuzz/Cargo.lock
	$(LINTING) $(CARGO) clippy --manifest-path bench/fuzz/Cargo.toml --workspace --no-deps -- --deny warnings

# With the workspace's versions of all other crates.
bench/fuzz/Cargo.lock: Cargo.lock
	cp $< $@
	$(CARGO) update --quiet --manifest-path bench/fuzz/Cargo.toml crc32c

s3: build ## Tests backups in an object store that runs here.
	$(CARGO) test --locked --workspace --features leasehold-system/s3 --test system -- s3::

docs: export PATH := $(PATH):$(CURDIR)/target/tools/book/bin
docs: ## Builds the manual as a book with search into target/book; needs mdBook and Python.
	@command -v mdbook >/dev/null || { echo 'mdbook is missing. Install version 0.5, for example with' \
		'`cargo install mdbook` or `micromamba create -p ./target/tools/book -c conda-forge mdbook`.' >&2; exit 1; }
	mdbook build docs/book && echo 'Open target/book/index.html'

api-docs: ## Builds the Rust API documentation into target/lint/doc.
	$(LINTING) RUSTDOCFLAGS='-D warnings' $(CARGO) doc --locked $(WORKSPACE) --no-deps

clean: ## Removes what was built.
	$(CARGO) clean
