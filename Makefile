# Start with `make demo` and `make test`. Both install what they miss.

CARGO ?= cargo
export PATH := $(PATH):$(CURDIR)/target/tools/bin

# The build that all tests share, as in scripts/test.
ALL := --workspace --features tested
WITHOUT_SERVERS := --lib --bins --test simulated --test source
# The worlds of `behaviour`, and `stores`.
SHARING := ::n1 ::n3 ::n4 ::n5 stores::
# Without nextest, the time limit is that of a whole test binary.
LIMITED := scripts/off-disk $(CARGO) test --quiet $(ALL) --config 'target."cfg(unix)".runner = "timeout --foreground 5m"'
SIMULATED := scripts/test --config tests/optimised.toml --test simulated
# One trial for as long as it is told, with its output.
TRIAL := scripts/test --profile longest --no-capture

.PHONY: help demo demo-fencing quick test test-all test-long test-computing short-trials long-trials release-check portability examples benches-run compat \
	install-test stress matrix model simulate \
	service oldest-fred fairness ordering chaos commands-chaos shares-chaos cold-chaos fail-overs pauses rolling-restarts elections transfers changes connections resources mutants mutants-rust lint options docs bench bench-quick compose-test \
	setup setup-nextest setup-tests setup-long setup-bench

help:
	@echo "make demo          a command under a lock on five real masters; then with two, and with three of them dead"
	@echo "make demo-fencing  a paused holder overwrites newer work; with fencing tokens, the store refuses the write"
	@echo "make quick         the tests that need no server, after an edit"
	@echo "make test          those, every behaviour on real servers, and that what was released keeps working"
	@echo "make test-all      those, and what is long by nature: chaos, simulations, models, memory, Prometheus"
	@echo "make compat        the tool of each release beside today's, on the same nodes"
	@echo "make release-check what CI leaves out: long trials, the oldest and newest servers, examples, benches"
	@echo "make lint          rustfmt, clippy, the scripts' linters, the manifests' schema, licences"
	@echo "make docs          the documentation, without warnings"
	@echo "make bench         speed beside a raw floor and peers, written into docs/benchmarks/"
	@echo "docs/testing.md has the other targets, and how long each takes."

setup:
	@scripts/setup

setup-nextest:
	@scripts/tools cargo-nextest

setup-tests: setup-nextest
	@scripts/setup postgresql

setup-long: setup-nextest
	@scripts/setup postgresql prometheus

setup-bench:
	@scripts/setup postgresql etcd-server

demo: setup
	@scripts/demo

# Set FEATURES to those of a build that is there, to use it again.
FEATURES ?= --features cli

demo-fencing: setup
	@echo "building the demonstration, with what the tests need (several minutes the first time)"
	$(CARGO) build --example stale_writer $(FEATURES)
	@echo
	@$${CARGO_TARGET_DIR:-target}/debug/examples/stale_writer --no-fencing
	@echo
	@$${CARGO_TARGET_DIR:-target}/debug/examples/stale_writer

quick: setup-nextest
	scripts/test $(WITHOUT_SERVERS)

# Tests that share servers run in one process, because starting servers takes longer than most of them. The program of the
# releases compiles with all features in the first line, and with none in the last.
test: setup-tests
	scripts/test $(WITHOUT_SERVERS) --test servers --test cli -- $(addprefix --skip ,$(SHARING))
	$(LIMITED) --test servers -- --test-threads 24 $(SHARING)
	$(LIMITED) --doc
	$(CARGO) check --quiet --package quorlock-released

test-all: test
	$(MAKE) --no-print-directory long-trials

# The trials on real servers mostly wait, so the others can have the processors meanwhile.
long-trials: setup-long
	scripts/test --test long --no-run
	$(MAKE) --jobs 2 --output-sync --no-print-directory test-long test-computing

# `observed` runs the tool, which cargo builds only beside its own tests.
test-long: setup-long
	scripts/test --profile long --test long --test cli --filterset 'binary(long)' --test-threads 1
	QUORLOCK_MUTATIONS=1000 scripts/test --profile long --test servers lies_neither many_resources

# The first line builds nothing, so `test-long` need not wait for cargo to start.
test-computing: setup-nextest
	QUORLOCK_MUTATIONS=20000 nice -n 19 scripts/test --test servers urls_are_read
	QUORLOCK_YEARS=10 nice -n 19 scripts/test --profile long --test servers each_period_has_one_run
	QUORLOCK_SIM_SECONDS=30 QUORLOCK_SIM_SEEDS=500 nice -n 19 $(SIMULATED) --profile long
	nice -n 19 scripts/test --profile long --test models --run-ignored all -- --skip largest_worlds

# For CI. The simulations use the build of `make test`, which is not optimised.
short-trials: setup-tests
	QUORLOCK_CHAOS_SECONDS=15 scripts/test --profile long --test long --test cli --test-threads 1 \
		--filterset 'binary(long) & test(/locks_survive|commands_never_overlap/)'
	QUORLOCK_SIM_SECONDS=5 scripts/test --profile long --test simulated --test-threads 1 whatever_goes_wrong they_also_hold

# With .ci/run, all that a release must pass.
release-check:
	$(MAKE) --no-print-directory long-trials
	SUITES="transport data_loss doctor released" $(MAKE) --no-print-directory matrix SERVERS="oldest newest"
	$(MAKE) --no-print-directory portability oldest-fred examples service
	scripts/off-disk $(MAKE) --no-print-directory demo-fencing FEATURES="$(ALL)"
	scripts/off-disk $(MAKE) --no-print-directory demo
	$(MAKE) --no-print-directory benches-run

portability:
	scripts/portability

# Puts Cargo.lock back afterwards.
oldest-fred: setup-tests
	set -e; saved=$$(mktemp); cp Cargo.lock "$$saved"; trap 'cat "$$saved" >Cargo.lock; rm "$$saved"' EXIT; trap exit INT TERM; \
	$(CARGO) update --quiet fred --precise 10.0.0; \
	scripts/test --test servers transport::announcing tls:: two_holders::lists

service: setup-tests
	$(CARGO) build --quiet --example service $(ALL)
	$(TRIAL) --test servers --run-ignored only service::

examples: setup
	$(CARGO) build --quiet --bins --examples $(ALL)
	set -e; built=$${CARGO_TARGET_DIR:-target}/debug; for example in guard scoped try; do \
		scripts/off-disk "$$built/quorlock" testbed -- "$$built/examples/$$example"; \
	done

# Not for their figures: that takes an optimised build and a quiet machine.
benches-run: setup-bench
	scripts/off-disk $(CARGO) test --quiet $(ALL) --bench uncontended --bench contended --bench fleet --bench composite --bench partitions --bench scale

compat: setup-tests
	scripts/compat

install-test: setup
	scripts/install-test

ROUNDS ?= 10

stress: setup-tests
	scripts/stress $(ROUNDS)

# Fetches servers into target/servers.
matrix: setup-tests
	scripts/matrix $(SERVERS)

MODELS ?= fencing groups identity reconfiguration fail_overs successions partitions

model: setup-nextest
	$(TRIAL) --test models --run-ignored all --filterset '$(foreach model,$(MODELS),test(/^$(model)::/) |) none()'

SECONDS ?= 180

simulate: setup-nextest
	QUORLOCK_SIM_SECONDS=$(SECONDS) $(SIMULATED) --profile longest --no-capture invariants_hold they_also_hold

fairness: setup-nextest
	$(SIMULATED) --profile longest --no-capture --run-ignored only figures_of_many_worlds
	$(TRIAL) --test cli --run-ignored only holding::order

# The hand-written mutants of the Lua scripts and of src/protocol/.
mutants: setup-tests
	scripts/mutants

# Generated mutants of the files in MUTATE. ARGS go to cargo-mutants: `--in-place` reuses this build instead of building a copy of
# the tree, and `--shard 0/4` takes a quarter of the mutants.
MUTATE ?= src/protocol/node/** src/lock/lease/state/**
MUTANT_TESTS ?= kind(lib) | test(/^scripted::/)

mutants-rust: setup-nextest
	@scripts/tools cargo-mutants
	@mkdir -p target
	$(CARGO) mutants $(foreach glob,$(MUTATE),--file '$(glob)') $(ARGS) -- --filterset '$(MUTANT_TESTS)'

# The two trials of chaos that empty nodes without the restart guard.
ordering: setup-long
	QUORLOCK_GRANTS=100000 $(TRIAL) --release --test long emptied

# The other two trials, which share the time.
MINUTES ?= 10

chaos: setup-long
	QUORLOCK_CHAOS_SECONDS=$$(( $(MINUTES) * 30 )) $(TRIAL) --test long survive

# The tool is built only beside its own tests.
commands-chaos: setup-tests
	QUORLOCK_CHAOS_SECONDS=$$(( $(MINUTES) * 60 )) $(TRIAL) --test long --test cli commands_never_overlap

shares-chaos: setup-long
	QUORLOCK_CHAOS_SECONDS=$$(( $(MINUTES) * 60 )) $(TRIAL) --test long readers_and_permits

cold-chaos: setup-long
	QUORLOCK_CHAOS_SECONDS=$$(( $(MINUTES) * 60 )) $(TRIAL) --test long short_lived

fail-overs: setup-nextest
	QUORLOCK_CHAOS_SECONDS=$$(( $(MINUTES) * 60 )) $(TRIAL) --test long --run-ignored only fail_overs

pauses: setup-nextest
	$(TRIAL) --test long --run-ignored only pauses

rolling-restarts: setup setup-nextest
	$(TRIAL) --test cli --run-ignored only kubernetes::rolling

elections: setup-long
	QUORLOCK_CHAOS_SECONDS=$$(( $(MINUTES) * 60 )) $(TRIAL) --test long elections

transfers: setup-long
	QUORLOCK_TRANSFERS=100000 $(TRIAL) --test long transfers

changes: setup-long
	QUORLOCK_CHANGES=20 $(TRIAL) --test long changes_of_the_set
	QUORLOCK_KILL_EVERY=1 $(TRIAL) --test cli changing::a_command_that_is_killed

GRANTS ?= 150000

connections: setup-tests
	QUORLOCK_TTLS="1 2 4 6 10 15 20 30 60" $(TRIAL) --test servers --test cli silent::
	QUORLOCK_ROTATIONS=30 QUORLOCK_GRANTS=$(GRANTS) $(TRIAL) --test servers a_password_file exchanged killed_again

resources: setup-long
	QUORLOCK_LEASES=100000 $(TRIAL) --release --test long resources::

# Older scripts are not linted.
SCRIPTS := .ci/run tests/released/script.sh $(wildcard deploy/kubernetes/hooks/*) \
	$(addprefix scripts/,compat fuzz install-test install-tool matrix off-disk portability record-release stress test tools)

lint:
	@scripts/tools cargo-deny shellcheck ruff mypy kubernetes-validate
	$(CARGO) fmt --all --check
	$(CARGO) clippy --quiet --package quorlock --package quorlock-released -- -D warnings
	$(CARGO) clippy --quiet $(ALL) --all-targets -- -D warnings
	shellcheck $(SCRIPTS)
	kubernetes-validate --strict $(filter-out %/kustomization.yaml,$(wildcard deploy/kubernetes/*.yaml))
	ruff check --no-cache --target-version py311 scripts
	mypy --strict --cache-dir /dev/null scripts/*.py
	$(CARGO) deny check licenses bans sources

# Rewrites docs/tool/options.md from the definitions.
options: setup-nextest
	QUORLOCK_WRITE_OPTIONS=1 scripts/test --bins the_page_of_options

docs:
	RUSTDOCFLAGS="-D warnings" $(CARGO) doc --no-deps --features blocking,cli,metrics,mock,postgres,serde,sqlx,tls

bench: setup-bench
	scripts/bench

bench-quick: setup-bench
	$(CARGO) bench --package quorlock-benches --bench uncontended -- --quick
	$(CARGO) bench --package quorlock-benches --bench contended -- --quick
	$(CARGO) bench --package quorlock-benches --bench fleet -- --quick

compose-test: setup-tests
	scripts/docker-engine scripts/compose-test
