# Run `make` to list the usual targets, and `make help-all` to list the others.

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
RELEASE := d7bb92dc
RELEASE_DIR := $(CURDIR)/target/releases/$(RELEASE)

# Builds of one profile select the whole workspace, and then their targets. Another selection would give the
# dependencies other features, and cargo would compile them again.
BUILD = $(CARGO) build --locked --workspace
TEST = $(CARGO) test --locked --workspace --no-fail-fast
# Only the system tests need an object store, which takes long to compile.
WITH_S3 = --features leasehold-system/s3
# $(call tier,NAME) runs the tests that are marked `#[ignore = "NAME"]`.
tier = $(TEST) --tests --config 'target."cfg(unix)".runner = ["$(CURDIR)/.ci/tier", "$(1)"]'
# $(call announce,FILE,MINUTES) warns of a long build, unless an earlier one has left the file.
announce = @[ -e $(1) ] || echo 'The first build takes about $(2) minutes on two cores. Later ones reuse it.'

# Only targets with a slash in their name are files.
.PHONY: $(shell sed -n 's/^\([a-z0-9-]*\):.*/\1/p' Makefile)

USUAL_TARGETS = demo test dev install build verify fix docs sim bench dist clean

help:
	@for target in $(USUAL_TARGETS); do sed -n "s/^\($$target\):.*## /  \1\t/p" Makefile; done | expand -t 11
	@printf '\n`make help-all` lists the slower tests, the searches for faults, and the other measurements.\n'

help-all:
	@sed -n $(USUAL_TARGETS:%=-e '/^%:/d') -e 's/^### //p' -e 's/^\([a-z0-9-]*\):.*## /  \1\t/p' Makefile | expand -t 17

# With an example among its targets, cargo gives the dependencies the features that the tests need. So
# `make test` compiles none of them again.
DEMO = $(BUILD) --example demo --bin leaseholdd
ANNOUNCE_DEMO = $(call announce,target/debug/leaseholdd,3)

demo: ## Builds the server, and shows in under 30 s what it does, on a real three-node cluster.
	$(ANNOUNCE_DEMO)
	$(DEMO)
	target/debug/examples/demo

test: build ## Runs the quick tests, or those with ONLY=TEXT in their names. They need no root.
	$(TEST) $(ONLY)

dev: ## Starts a local three-node cluster; stop it with Ctrl-C.
	$(ANNOUNCE_DEMO)
	$(DEMO) --bin leasehold
	target/debug/leaseholdd dev

install: PROFILE = shipped
install: ## Installs programs, manual, completions, services and the C library below PREFIX=/usr/local.
	$(call announce,$(BUILT)/leasehold-grpc,25)
	$(BUILD) --profile $(PROFILE) --bin leaseholdd --bin leasehold --bin leasehold-grpc
	$(MAKE) -C client-c install
	$(MAKE) install-programs PROFILE=$(PROFILE)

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
	install -m 644 CHANGELOG.md $(ROOT)/share/doc/leasehold
	for unit in leaseholdd.service leasehold-grpc.service; do \
		sed 's|/usr/local|$(PREFIX)|' server/deploy/$$unit > $(ROOT)/lib/systemd/system/$$unit || exit; done

### Change the code

build: ## Builds the programs, the libraries and the quick tests (debug).
	$(BUILD) --lib --bins --examples --tests

build-all: build
	$(BUILD) --test sim --test upgrade
	$(BUILD) $(WITH_S3) --test system

verify: lint test api-docs ## What must pass before a merge: lints, quick tests, API documentation, two simulated clusters.
	$(TEST) --test sim

fix: ## Formats, and applies what clippy can mend by itself.
	$(CARGO) clippy --locked --workspace --all-targets --fix --allow-dirty --allow-staged
	$(CARGO) fmt --all

# In a build directory of their own, because cargo locks it: lints that run beside the tests would hold them up.
LINTING = CARGO_TARGET_DIR=$(CURDIR)/target/lint

lint: target/tools/python/installed target/tools/js/installed ## Lints new files in all languages; needs Python, npm, Helm, a JDK and Go.
	$(LINTING) target/tools/python/bin/python .ci/lint.py $(WITH_S3) $(ARGS)
	PATH="$(CURDIR)/target/tools/helm/bin:$$PATH" server/deploy/check-chart.sh
	$(MAKE) -C client-c/java lint
	$(MAKE) -C client-rs/grpc/go lint
	$(MAKE) -C bench/porcupine lint

# A tool's file `installed` is a copy of the list that it was installed from. So a fresh clone, whose files are all
# new, can use the tools in CI's cache.
define install-python-packages
	cmp -s $< $@ || { python3 -m venv --clear "$$(realpath -m $(@D))" && $(@D)/bin/pip install --quiet --requirement $<; }
	cp $< $@
endef

target/tools/python/installed: .ci/requirements.txt
	$(install-python-packages)

target/tools/js/installed: .ci/npm-packages.txt
	cmp -s $< $@ || npm install --prefix "$$(realpath -m $(@D))" --save-exact --ignore-scripts --no-audit --no-fund $$(cat $<)
	cp $< $@

docs: export PATH := $(PATH):$(CURDIR)/target/tools/book/bin
docs: ## Builds the manual as a book with search into target/book; needs mdBook and Python.
	@command -v mdbook >/dev/null || { echo 'mdbook is missing. Install version 0.5, for example with' \
		'`cargo install mdbook` or `micromamba create -p ./target/tools/book -c conda-forge mdbook`.' >&2; exit 1; }
	mdbook build docs/book && echo 'Open target/book/index.html'

api-docs: ## Builds the Rust API documentation into target/lint/doc.
	$(LINTING) RUSTDOCFLAGS='-D warnings' $(CARGO) doc --locked --workspace --no-deps

clean: ## Removes what was built.
	$(CARGO) clean

### Test more (in a tier, ONLY=TEXT selects tests by name)

test-all: ## Runs `test` and the next eight targets. Tests that lack root or a program are skipped.
	$(MAKE) -k test test-epoll test-compute test-system test-slow test-external test-alone test-extended upgrade

# Those of real clusters that depend on how a node reads, writes and wakes.
EPOLL_SMOKE = io:: cores:: restart:: snapshot:: names:: latency:: key_exchange:: retransmission:: notify::

test-epoll: build ## Repeats the tests of a node's I/O without io_uring, as in a container; EPOLL_SMOKE= adds more.
	target/debug/without-io-uring $(TEST) --test process --test wal $(ONLY)
	target/debug/without-io-uring $(TEST) --test smoke -- $(or $(ONLY),$(EPOLL_SMOKE))

# Each commit tries other seeds, and always the same ones.
SEED_OF_COMMIT = $$((0x0$(shell git rev-parse --short=7 HEAD 2>/dev/null)))

test-compute: build ## Runs the long searches and simulations.
	$(call tier,compute)
	$(TEST) --test sim -- --no-kept --from $(SEED_OF_COMMIT) --seeds 12 $(ONLY)

test-slow: optimised ## Runs the tests that mostly wait.
	$(OPTIMISED) $(call tier,slow)

test-external: optimised ## Runs the tests that need root, or more than Rust, gcc and make.
	$(OPTIMISED) $(call tier,external)

test-alone: optimised ## Runs the tests that need the whole machine, one at a time.
	$(OPTIMISED) $(call tier,alone) -- --test-threads 1

# The harness limits how many run at once. Those that need the whole machine wait until the end, each in a thread.
test-system: optimised ## Runs real clusters under load and faults, and beside other systems.
	$(OPTIMISED) $(TEST) $(WITH_S3) --test system -- --test-threads 80 $(ONLY)

test-extended: optimised ## Runs the tests that are too expensive for every run of CI, one at a time.
	$(OPTIMISED) $(call tier,extended) -- --test-threads 1 --nocapture

# Unoptimised nodes would take most of those tests' time. The clients are those of the debug build.
OPTIMISED = LEASEHOLD_BIN_DIR=$(CURDIR)/target/optimised
optimised:
	$(BUILD) --lib --examples --bin leasehold --bin leasehold-grpc --bin bench
	$(MAKE) release PROFILE=optimised PROGRAMS=leaseholdd
	ln -sf -t target/optimised ../debug/leasehold ../debug/leasehold-grpc

upgrade: build previous-release ## Upgrades a cluster from RELEASE=d7bb92dc and back, under load.
	LEASEHOLD_RELEASE_DIR=$(RELEASE_DIR) $(TEST) --test upgrade -- --nocapture $(ONLY)

previous-release:
	bench/system/tests/upgrade/build-release.sh $(RELEASE) $(RELEASE_DIR)

test-kernel: optimised ## Runs a cluster on Debian's oldest kernel, with isolated CPUs; needs QEMU and BusyBox.
	client-c/tests/kernel/run.sh

# With the workspace's versions of the crates that both have.
test-monoio: build ## Tests the Rust library on monoio, which the other builds leave out.
	cp Cargo.lock client-rs/tests/monoio
	LEASEHOLDD=$(CURDIR)/target/debug/leaseholdd $(CARGO) test --manifest-path client-rs/tests/monoio/Cargo.toml \
		--target-dir target/monoio

### Search for faults

torture: build ## Runs clusters under faults on a private network for T=15m, from SEED; needs root and ip.
	target/debug/torture --time $(T) $(if $(SEED),--seed $(SEED)) $(ARGS)

sim: ## Runs N=40 simulated clusters from seed FROM=0 on, or the one of SEED.
	$(CARGO) test --locked --profile sim -p leasehold-sim --test sim -- \
		$(if $(SEED),--seed $(SEED),--from $(FROM) --seeds $(N)) $(ARGS)

programs: ## Runs N=40 random programs over the client's core from seed FROM=0 on, or traces the one of SEED.
	LEASEHOLD_SIM_FIRST=$(or $(SEED),$(FROM)) LEASEHOLD_SIM_SEEDS=$(if $(SEED),1,$(N)) \
		$(CARGO) test --locked --profile sim -p leasehold --lib -- --ignored --nocapture sim::programs

mutants: build ## Applies faulty patches, one at a time, or ONLY=a,b; a test must notice each.
	target/debug/mutants $(if $(ONLY),--only $(ONLY))

mutate: ## Lets cargo-mutants break the core rules, or ONLY=client, state or deadlines; takes an hour.
	bench/tools/mutate.sh $(ONLY)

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

### Measure

# With the real commit in their version, the programs would be compiled again after every commit.
BUILD_UNSTAMPED = LEASEHOLD_COMMIT='development build' $(BUILD)
PROGRAMS = leaseholdd leasehold bench

release: ## Builds the programs that measurements need into target/release.
	$(BUILD_UNSTAMPED) --profile $(PROFILE) $(addprefix --bin ,$(PROGRAMS))

bench: release ## Measures load, latency and failover.
	$(BUILT)/bench smoke --json target/bench.json

AGAINST = $(RELEASE)
# $(call version-dir,COMMIT): where the scorecard's programs of a commit are.
version-dir = target/releases/$(shell git rev-parse --quiet --verify --short=8 '$(1)^{commit}')/scorecard

scorecard: ## Prints what is worse here, or in OF=COMMIT, than in AGAINST=d7bb92dc; ONLY=FILTER; needs root.
	$(MAKE) release PROGRAMS='leaseholdd bench workload'
	$(foreach commit,$(AGAINST) $(OF),bench/workload/build.sh '$(commit)' $(call version-dir,$(commit)) &&) true
	target/release/bench scorecard $(if $(OF),$(call version-dir,$(OF)),target/release) $(call version-dir,$(AGAINST)) \
		--json target/scorecard.json $(if $(ONLY),--only '$(ONLY)') $(if $(SEED),--seed $(SEED)) $(ARGS)

peers: ## Installs etcd, ZooKeeper and Redis in PEERS=target/tools/peers; needs Go.
	bench/install-peers.sh $(PEERS)

# The clients of other systems change the features of the server's dependencies, so `bench` is built apart.
bench-programs: bench-c
	$(MAKE) release PROGRAMS='leaseholdd leasehold leasehold-grpc'
	$(BUILD_UNSTAMPED) --release --bin bench --features leasehold-bench/peers

# The directory of the C library that is measured.
C_LIBRARY = target/capi

# $(call c-program,NAME,ARGUMENTS)
c-program = $(CC) -O2 -Wall -Wextra -Iclient-c/include -o target/release/$(1) $(2) \
	$(C_LIBRARY)/libleasehold_c.a -lpthread -ldl -lm

bench-c:
	$(MAKE) -C client-c build PROFILE=capi
	mkdir -p target/release
	$(call c-program,bench-c,bench/src/load/cycles.c)
	$(call c-program,bench-holders,bench/src/load/holders.c)
	$(call c-program,bench-gateway,-DTTL_MS=15000 -DLOCK_DELAY_MS=0 client-c/examples/gateway.c)

interfaces: interface-programs ## Times every feature through every interface beside etcd; needs `make peers`, Python, Maven and Go.
	PATH="$(abspath $(PEERS))/bin:$$PATH" target/release/bench interfaces --json target/interfaces.json $(ARGS)

interface-programs: bench-programs
	bench/interfaces/build.sh target/interfaces $(C_LIBRARY)

figures: bench-programs ## Measures all tables of the benchmark page anew, or ONLY=TEXT; needs root, protoc and `make peers`.
	BENCH=target/release/bench $(MAKE) shipped
	$(MAKE) interface-programs C_LIBRARY=target/library
	PATH="$(abspath $(PEERS))/bin:$$PATH" LEASEHOLD_BIN_DIR=$(CURDIR)/target/nodes bench/figures.sh $(ONLY)

# The command of `bench` for each comparison.
WHAT = load
command.load = compare --json target/compare.json
command.storage = storage --json target/storage.json
command.sick = sick --json target/sick.json
command.network = network --json target/network.json
command.takeover = takeover silent

compare: ## Measures WHAT=load, storage, sick, network or takeover beside the peers; needs protoc and root.
	$(if $(command.$(WHAT)),,$(error WHAT is '$(WHAT)'; it must be load, storage, sick, network or takeover))
	$(MAKE) bench-programs
	PATH="$(abspath $(PEERS))/bin:$$PATH" target/release/bench $(command.$(WHAT)) $(ARGS)

takeover: release bench-c ## Measures the take-over by the C example under `leasehold guard`.
	target/release/bench takeover $(ARGS)

optimised-bench:
	$(MAKE) release PROFILE=optimised PROGRAMS='leaseholdd bench'

costs: optimised-bench ## Counts system calls, allocations and bytes per operation, and fails on a coarse fault.
	target/optimised/bench costs

instructions: release bench-c ## Counts instructions per operation, and fails above the record; needs Valgrind.
	target/release/bench costs --instructions target/callgrind $(ARGS)

### Release

DIST_TOOLS := $(CURDIR)/target/tools/dist

dist: $(DIST_TOOLS)/installed ## Builds archives, deb and rpm packages, the wheel and the jar into target/dist, also for TARGET=aarch64; needs Python.
	PATH="$(DIST_TOOLS)/bin:$$PATH" server/deploy/dist.sh

dist-check: $(DIST_TOOLS)/installed ## Runs only the steps of `make dist` that need no compiler, such as collecting the licence texts.
	cd server/deploy/tests && $(DIST_TOOLS)/bin/python -B -m unittest test_notices.Rules
	PATH="$(DIST_TOOLS)/bin:$$PATH" TARGET=$(or $(TARGET),aarch64) server/deploy/dist.sh --check

shipped: $(DIST_TOOLS)/installed ## Builds only the leaseholdd and the C library of `make dist`, optimised with profiles.
	PATH="$(DIST_TOOLS)/bin:$$PATH" server/deploy/nodes.sh
	PATH="$(DIST_TOOLS)/bin:$$PATH" server/deploy/library.sh

# These tests check no speed, so an earlier build's profiles will do, or one from a slower client.
test-dist: export PGO_PROFILES ?= target/profiles
test-dist: export BENCH ?= target/optimised/bench
test-dist: optimised-bench dist previous-release ## Installs and uses the packages, or runs ONLY=PATTERN; needs root and Debian.
	$(DIST_TOOLS)/bin/python -m unittest discover -v -s server/deploy/tests $(if $(ONLY),-k $(ONLY))

$(DIST_TOOLS)/installed: server/deploy/requirements.txt
	$(install-python-packages)

crates: build ## Packages the five library crates, and tries them in other programs, or ONLY=defaults.
	client-rs/tests/packaged.sh $(ONLY)

DENY = PATH="$(CURDIR)/target/tools/lint/bin:$$PATH" cargo-deny --locked check

deny: ## Checks the licences and sources of all crates; needs cargo-deny.
	$(DENY) licenses sources

advisories: ## Looks for known vulnerabilities in crates and Go modules; needs cargo-deny, Go and the internet.
	$(DENY) advisories; crates=$$?; $(MAKE) -C client-rs/grpc/go advisories && exit $$crates
