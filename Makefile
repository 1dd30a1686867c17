# Run `make` to list the targets.

CARGO ?= cargo
T ?= 15m
N ?= 40
FROM ?= 0
TIMES ?= 10
PREFIX ?= /usr/local
PROFILE ?= release
BUILT ?= target/$(PROFILE:dev=debug)
ROOT := $(DESTDIR)$(PREFIX)
PEERS ?= target/tools/peers
RELEASE := 647c72dd
RELEASE_DIR := $(CURDIR)/target/releases/$(RELEASE)

# `make test-all` builds with the feature that the tests of backups in an object store need.
FEATURES ?=
WORKSPACE = --workspace $(if $(FEATURES),--features $(FEATURES))
# Most tests of real clusters wait more than they compute, so more of them run than there are cores.
TEST = RUST_TEST_THREADS=$${RUST_TEST_THREADS:-4} $(CARGO) test $(WORKSPACE) --no-fail-fast

# `make test` leaves out the tests whose names contain one of these. They compute for long,
SLOW := simulator core::tests::sim:: search:: wal::hostile:: images:: damage::every_class_of_byte \
	raft::recipes:: raft::slow:: raft::pins:: shard::full:: acknowledged_writes_survive \
	no_confirmation_outlives model::the_state_machine shard::given_up:: shard::restored:: \
	raft::gone:: raft::confirm:: raft::progress::
# or they keep a gateway busy or wait out long outages, but can run side by side,
LONG := native_and_grpc a_watcher_that_does_not_read a_renewal_without_a_cluster waiters_outlast_the_loss \
	a_wait_outlasts_an_outage_between a_command_that_the_keeper_killed running_peers_are_checked \
	messages_are_short_whatever silent_and_foreign_addresses limits_hold_and_paused_waiters \
	errors_say_when_the_name the_observer_of_the_guide a_caller_that_falls_silent
# or their function's or module's name begins with `slow_` (a filter cannot match only the start of a
# test's path, so the outermost names come from the sources),
MARKED = ::slow_ $(shell grep -rhoE --include='*.rs' '^(mod|fn|async fn) slow_\w+' bench client-* protocol server | \
	sed -E 's/^mod (.*)/\1::/; s/.* //')
# or they need root, or more than Rust, gcc and make.
EXTERNAL := network::tests:: syscalls::tests:: disk::a_full_ install:: python cpp_programs \
	memory_is_used_correctly the_manual_is_right a_program_loses_nothing like_flock:: containers:: foreign:: java::

.PHONY: help build install install-programs demo dev test test-all test-epoll test-slow test-system \
	test-external upgrade previous-release lint verify fix bench release peers compare costs takeover torture sim mutants \
	hostile s3 docs api-docs clean dist test-dist shipped bench-programs

help: ## Lists the targets.
	@grep -E '^[a-z0-9-]+:.*##' $(MAKEFILE_LIST) | sed -E 's/:.*## /\t/' | expand -t 13

# With the tests, so that `cargo test` finds everything built with the same features.
build: ## Builds all programs, libraries and tests (debug).
	$(CARGO) build $(WORKSPACE) --lib --bins --examples --tests

install: ## Installs programs, manual, completions, services and the C library below PREFIX=/usr/local.
	$(CARGO) build --profile $(PROFILE) -p leasehold-server -p leasehold-cli --bins
	$(CARGO) build --profile $(PROFILE) -p leasehold-grpc
	$(MAKE) -C client-c install
	$(MAKE) install-programs

# Without building. BUILT is where the programs are.
install-programs:
	install -d $(ROOT)/bin $(ROOT)/share/bash-completion/completions \
		$(ROOT)/share/zsh/site-functions $(ROOT)/share/fish/vendor_completions.d $(ROOT)/share/leasehold \
		$(ROOT)/lib/systemd/system
	install -m 755 $(BUILT)/leasehold $(BUILT)/leaseholdd $(BUILT)/leasehold-grpc $(ROOT)/bin
	$(BUILT)/leasehold man $(ROOT)/share/man/man1
	$(BUILT)/leasehold completions bash > $(ROOT)/share/bash-completion/completions/leasehold
	$(BUILT)/leasehold completions zsh > $(ROOT)/share/zsh/site-functions/_leasehold
	$(BUILT)/leasehold completions fish > $(ROOT)/share/fish/vendor_completions.d/leasehold.fish
	install -m 644 docs/monitoring/* client-rs/grpc/leasehold.proto server/deploy/needrestart.conf \
		$(ROOT)/share/leasehold
	find docs -type f ! -path 'docs/book/*' ! -name '*.pyc' -exec install -D -m 644 {} $(ROOT)/share/doc/leasehold/{} ';'
	for unit in leaseholdd.service leasehold-grpc.service; do \
		sed 's|/usr/local|$(PREFIX)|' server/deploy/$$unit > $(ROOT)/lib/systemd/system/$$unit || exit; done

DIST_TOOLS := $(CURDIR)/target/tools/dist

dist: $(DIST_TOOLS)/installed ## Builds archives, deb and rpm packages, the wheel and the jar into target/dist; needs Python.
	PATH="$(DIST_TOOLS)/bin:$$PATH" server/deploy/dist.sh

shipped: $(DIST_TOOLS)/installed ## Builds only the leaseholdd of `make dist`, optimised with a profile, into target/nodes.
	PATH="$(DIST_TOOLS)/bin:$$PATH" server/deploy/nodes.sh

test-dist: dist ## Installs and uses them, in containers and from git, or ONLY=PATTERN; needs root and Debian.
	$(DIST_TOOLS)/bin/python -m unittest discover -v -s server/deploy/tests $(if $(ONLY),-k $(ONLY))

$(DIST_TOOLS)/installed: server/deploy/requirements.txt
	python3 -m venv --clear $(@D)
	$(@D)/bin/pip install --quiet --requirement $<
	touch $@

# These build only what they start.
demo: ## Shows in under 30 s what Leasehold does, on a real three-node cluster.
	$(CARGO) build -p leasehold-server -p leasehold-cli -p leasehold-tools --bin leaseholdd --bin demo
	target/debug/demo

dev: ## Starts a local three-node cluster; stop it with Ctrl-C.
	$(CARGO) build -p leasehold-server -p leasehold-cli --bin leaseholdd --bin leasehold
	target/debug/leaseholdd dev

test: build ## Runs the quick tests, which need no root: under five minutes after the build.
	$(TEST) -- $(addprefix --skip ,$(SLOW) $(LONG) $(MARKED) $(EXTERNAL))
	$(TEST) --test sim -- --no-kept --from 1000 --seeds 2

test-all: ## Runs all tests. Some need root or further programs, and are skipped without them.
	$(MAKE) -k test test-epoll test-slow test-system test-external upgrade FEATURES=leasehold-system/s3

# The tests of real nodes once more, on the path that containers take.
test-epoll: build
	target/debug/without-io-uring env $(TEST) --test smoke --test process --test wal -- \
		$(addprefix --skip ,$(SLOW) $(MARKED) $(EXTERNAL))

test-slow: build
	$(TEST) -- $(SLOW) $(addprefix --skip ,$(MARKED))

# With the release build: it is what users run, and unoptimised nodes would take most of the time.
test-system: build release
	LEASEHOLD_BIN_DIR=$(CURDIR)/target/release $(TEST) --test system
	$(TEST) --test grpc --test library --test cli --test smoke -- $(LONG) --skip python
	RUST_TEST_THREADS=1; $(TEST) --tests -- $(MARKED)

test-external: build
	$(TEST) -- $(EXTERNAL) $(addprefix --skip ,$(MARKED))

upgrade: previous-release ## Upgrades a cluster from RELEASE=647c72dd and back, under load.
	LEASEHOLD_RELEASE_DIR=$(RELEASE_DIR) $(TEST) --test upgrade -- --nocapture

# In 36b3356, the system tests' features belong to leasehold-bench.
previous-release: build
	FEATURES=$(if $(filter 36b3356%,$(RELEASE)),$(FEATURES:leasehold-system/%=leasehold-bench/%),$(FEATURES)) \
		bench/system/tests/upgrade/build-release.sh $(RELEASE) $(RELEASE_DIR)

lint: target/tools/python/installed target/tools/js/installed ## Lints new files in all languages; needs Python, npm, a JDK and Go.
	target/tools/python/bin/python .ci/lint.py --features leasehold-system/s3 $(ARGS)
	$(MAKE) -C client-c/java lint
	$(MAKE) -C client-rs/grpc/go lint

target/tools/python/installed: .ci/requirements.txt
	python3 -m venv --clear $(@D)
	$(@D)/bin/pip install --quiet --requirement $<
	touch $@

target/tools/js/installed: .ci/npm-packages.txt
	npm install --prefix $(@D) --save-exact --ignore-scripts --no-audit --no-fund $$(cat $<)
	touch $@

verify: lint test ## What must pass before a change is merged: lints, quick tests, API documentation.
	RUSTDOCFLAGS='-D warnings' $(CARGO) doc --workspace --no-deps

fix: ## Formats, and applies what clippy can mend by itself.
	$(CARGO) clippy --workspace --all-targets --fix --allow-dirty --allow-staged
	$(CARGO) fmt --all

bench: ## Measures load, latency and failover of a release build.
	$(CARGO) build --workspace --bins --release
	target/release/bench smoke --json target/bench.json

# The programs that measurements and the system tests need.
release:
	$(CARGO) build --release -p leasehold-server -p leasehold-cli -p leasehold-bench \
		--bin leaseholdd --bin leasehold --bin bench

peers: ## Installs the newest etcd, ZooKeeper and Redis in PEERS=target/tools/peers, for `make compare`.
	bench/install-peers.sh $(PEERS)

# The clients of the comparison.
bench-programs:
	$(CARGO) build --release -p leasehold-grpc
	$(CARGO) build --release -p leasehold-bench --bin bench --features peers
	$(MAKE) -C client-c build PROFILE=capi
	$(CC) -O2 -Wall -Wextra -Iclient-c/include -o target/release/bench-c bench/src/load/cycles.c \
		target/capi/libleasehold_c.a -lpthread -ldl -lm

compare: release ## Runs Leasehold beside them, and updates docs/reference/benchmarks.md unless ARGS selects a part; needs protoc.
	$(MAKE) bench-programs
	PATH="$(abspath $(PEERS))/bin:$$PATH" target/release/bench compare --json target/compare.json \
		$(or $(ARGS),--page docs/reference/benchmarks.md)

costs: release ## Counts system calls, allocations and bytes per operation, and checks their limits.
	target/release/bench costs

takeover: release ## Measures the take-over by the C example under `leasehold guard`.
	$(MAKE) -C client-c build PROFILE=capi
	$(CC) -O2 -DTTL_MS=15000 -Iclient-c/include -o target/release/bench-gateway \
		client-c/examples/gateway.c target/capi/libleasehold_c.a -lpthread -ldl -lm
	target/release/bench takeover $(ARGS)

torture: build ## Runs clusters under faults on a private network for T=15m, from SEED; needs root, ip and nft.
	target/debug/torture --time $(T) $(if $(SEED),--seed $(SEED))

sim: ## Runs N=40 simulated clusters from seed FROM=0 on, or the one of SEED.
	$(CARGO) test --profile sim -p leasehold-sim --test sim -- \
		$(if $(SEED),--seed $(SEED),--from $(FROM) --seeds $(N))

mutants: build ## Applies faulty patches, one at a time, or ONLY=a,b; a test must notice each.
	target/debug/mutants $(if $(ONLY),--only $(ONLY))

hostile: ## Mutates frames, logs and snapshots TIMES=10 times as often as the tests do, from SEED=1.
	HOSTILE_TIMES=$(TIMES) HOSTILE_SEED=$(or $(SEED),1) WAL_IMAGES_TIMES=$(TIMES) \
		$(CARGO) test --workspace --lib --test protocol --test state --test wal -- \
		hostile images:: --nocapture

s3: build ## Tests backups in an object store that runs here.
	$(CARGO) test --workspace --features leasehold-system/s3 --test system -- s3::

docs: export PATH := $(PATH):$(CURDIR)/target/tools/book/bin
docs: ## Builds the manual as a book with search into target/book; needs mdBook and Python.
	@command -v mdbook >/dev/null || { echo 'mdbook is missing. Install version 0.5, for example with' \
		'`cargo install mdbook` or `micromamba create -p ./target/tools/book -c conda-forge mdbook`.' >&2; exit 1; }
	mdbook build docs/book && echo 'Open target/book/index.html'

api-docs: ## Builds the Rust API documentation into target/doc.
	$(CARGO) doc --workspace --no-deps

clean: ## Removes what was built.
	$(CARGO) clean
