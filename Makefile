# `make help` lists the main targets, and docs/contributing.md has the others.
# All build results are under CARGO_TARGET_DIR (default: target/).
#
# The gate always builds the whole workspace with the same features. Cargo chooses the features of a dependency for all
# selected packages together, so a different selection of packages would build every dependency again.
CARGO ?= cargo
TARGET := $(abspath $(or $(CARGO_TARGET_DIR),target))
WORKSPACE := --workspace --locked --features sim
TOOLS := $(TARGET)/tools
# Runs a command and prints how long it took.
STEP := @scripts/step.sh
# Options of interop.py that name the programs to test. $(1) is the cargo profile they were built with.
programs = --server $(TARGET)/$(1)/quorate --wal-dump $(TARGET)/$(1)/examples/wal_dump \
    --bolt-copy $(TARGET)/$(1)/examples/bolt_copy --snapshot-copy $(TARGET)/$(1)/examples/snapshot_copy \
    --many-calls $(TARGET)/$(1)/examples/many_calls --ctl $(TARGET)/$(1)/quoratectl --utl $(TARGET)/$(1)/quorateutl \
    --sim $(TARGET)/debug/quorate-sim --server-with-bugs $(TARGET)/debug/quorate-with-bugs

# The tools are the server program under other names.
tool-links = ln -sf quorate $(TARGET)/$(1)/quoratectl && ln -sf quorate $(TARGET)/$(1)/quorateutl

# Tests and examples need more features of some dependencies than programs. So all debug builds include the examples, or cargo
# would build most crates twice.
BUILD := env OUTER_RUSTC_WRAPPER=$(RUSTC_WRAPPER) RUSTC_WRAPPER=$(abspath scripts/rustc.sh) $(CARGO) build $(WORKSPACE) --examples

# The settings of the gate's build, which the tests and `make nightly` share. It lints each crate as it compiles it.
# Writing the state for incremental builds takes longer than it saves. jemalloc ignores cargo's profile, and would compile
# each of its files twice with -O3 -g3.
GATE := env RUSTC_WORKSPACE_WRAPPER=$(abspath scripts/clippy.sh) CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_CODEGEN_UNITS=1 EXTRA_CFLAGS="-Og -g0"

SIMULATOR := $(TARGET)/debug/quorate-sim
# The program for the scenarios that need real processes.
REAL_SERVER := --server $(TARGET)/debug/quorate-with-bugs --logs $(TARGET)/logs

# What the packages contain. BINARY=path replaces it by another program.
PROGRAM := $(or $(BINARY),$(TARGET)/dist/quorate)
# The simulator in the packages. SIM_BINARY=path replaces its release build. With an empty SIM_BINARY, or with BINARY alone,
# the packages have no simulator.
SIM_RELEASE := $(TARGET)/dist/quorate-sim
SIM_BINARY ?= $(if $(BINARY),,$(SIM_RELEASE))
PACKAGES := $(TARGET)/packages
VERSION ?= $(shell sed -n '/^version = /{s/.*"\(.*\)"/\1/p;q}' Cargo.toml)

# Three groups run at a time. The longest come first, so that all end together. Groups that mainly wait alternate with those
# that keep a core busy.
SHORT := mixed utl http watch compare packages maintenance tls lease etcdctl concurrency ctl go python bolt wal tokens durability syscalls judge-rules nightly

.PHONY: help demo quick run cluster doc release program sim-program install packages dist deb rpm image sim-image reference test \
    clippy check unit slow-tests scenarios bugs fuzz-smoke fuzz lint deny advisories server debug-server sim-binary server-with-bugs \
    interop-tools interop interop-full-judge measured growth instructions bench sim-optimised soak soak-plain soak-membership reach nightly nightly-plan

help:
	@grep -E '^[a-z-]+:.*##' $(MAKEFILE_LIST) | sed 's/:.*## /\t/' | expand -t 12

# Optimising the simulator's own crate takes minutes, and would save the demo seconds.
demo: ## let the simulator find a seeded bug, cut it down to a few lines, and write its report
	$(CARGO) build $(WORKSPACE) --bin quorate-sim --examples --config profile.dev.package.quorate-sim-core.opt-level=0 \
	    --config profile.dev.package.quorate-sim-oracle.opt-level=0 --config profile.dev.package.quorate-sim.opt-level=0
	@$(SIMULATOR:$(CURDIR)/%=%) demo --report $(TARGET:$(CURDIR)/%=%)/demo.html

# A build for trying things out: not optimised, and without profiles of the process.
quick:
	$(CARGO) build --profile quick --locked -p quorate --no-default-features --features tools,traces

run: quick ## build and run one member on 127.0.0.1:2379, data in default.etcd
	exec $(TARGET)/quick/quorate

cluster: quick ## build and run three members, clients on 127.0.0.1:2379, :22379 and :32379, data in cluster.etcd
	@exec scripts/cluster.sh $(TARGET)/quick/quorate

doc: ## open the documentation of Quorate as a crate
	$(CARGO) doc --locked --no-deps -p quorate-embed --open

release: ## build the server and the links to its tools, in target/release
	$(CARGO) build --release --locked -p quorate --bin quorate
	@$(call tool-links,release)

program:
	@[ -n "$(BINARY)" ] || $(CARGO) build --profile dist --locked -p quorate

# A build of its own. Cargo would give the server the simulator's hooks if one command built both.
sim-program:
	@[ "$(SIM_BINARY)" != "$(SIM_RELEASE)" ] || $(CARGO) build --profile dist --locked -p quorate-sim --features sim

# The newer one of the builds of `make release` and `make packages`.
BUILT = $(or $(BINARY),$(shell ls -t $(TARGET)/release/quorate $(PROGRAM) 2>/dev/null | head -1))
install: ## install the release build with its service and man pages (PREFIX=/usr/local, DESTDIR=, ETCD_NAMES=yes for the names of etcd)
	@[ -n "$(BUILT)" ] || $(MAKE) program
	@packaging/install.sh $(or $(BUILT),$(PROGRAM))

packages: dist deb rpm image $(if $(SIM_BINARY),sim-image) ## build all packages in target/packages; dist, deb, rpm, image and sim-image build one kind

# Equal sources make equal packages: all times in them are the time of the last commit.
dist deb rpm image sim-image: export SOURCE_DATE_EPOCH ?= $(shell git log -1 --format=%ct 2>/dev/null || echo 0)
dist deb rpm image sim-image: export VERSION := $(VERSION)
CHECKSUMS = @cd $(PACKAGES) && sha256sum quorate[-_]* >SHA256SUMS

dist deb rpm: program sim-program
	@mkdir -p $(PACKAGES)
	@[ $@ != rpm ] || command -v rpmbuild >/dev/null || { apt-get update && apt-get install -y rpm; }
	@packaging/$@.sh $(PROGRAM) $(PACKAGES) $(SIM_BINARY)
	$(CHECKSUMS)

image: program
	@mkdir -p $(PACKAGES)
	@packaging/image.py $(PROGRAM) $(PACKAGES)
	@packaging/image.py --etcd $(PROGRAM) $(PACKAGES)
	$(CHECKSUMS)

sim-image: sim-program
	@mkdir -p $(PACKAGES)
	@packaging/image.py --simulator $(SIM_BINARY) $(PACKAGES)
	$(CHECKSUMS)

reference: $(if $(BINARY),,quick)
	scripts/flags.py $(or $(BINARY),$(TARGET)/quick/quorate)

test: clippy unit fuzz-smoke ## lints and tests that need only a Rust toolchain

clippy: debug-server
	$(STEP) "rustfmt" $(CARGO) fmt --all --check
	$(STEP) "clippy, the hooks as released" $(CARGO) clippy --locked -p quorate-runtime -- -D warnings

check: clippy
	$(STEP) "clippy, as released" $(CARGO) clippy --workspace --locked --features libraries --lib --bins --examples -- -D warnings
	$(STEP) "documentation" env RUSTDOCFLAGS="-D warnings --cfg madsim" $(CARGO) doc $(WORKSPACE) --no-deps --quiet

# `make nightly` plays all 200 fixed seeds, and new ones.
unit: debug-server
	$(STEP) "tests" $(GATE) SIM_SEEDS=$(or $(SIM_SEEDS),40) $(CARGO) test $(WORKSPACE) --no-fail-fast

slow-tests: debug-server
	$(STEP) "slow tests" $(GATE) $(CARGO) test $(WORKSPACE) --tests -- --ignored

scenarios: server-with-bugs ## every scenario on 10 seeds (SEEDS=n), then with each seeded bug that it must catch
	$(SIMULATOR) scenario scenarios --seeds $(or $(SEEDS),10) --bug-seeds 200 $(REAL_SERVER)

bugs: server-with-bugs
	$(SIMULATOR) bugs $(REAL_SERVER)

fuzz-smoke: debug-server
	$(STEP) "fuzz smoke" $(TARGET)/debug/quorate-fuzz smoke

fuzz: ## fuzz all targets side by side for ten minutes, guided by coverage (FUZZ_SECONDS=n, FUZZ_TARGETS="v2 wal"); needs g++
	scripts/fuzz.sh build $(TARGET) $(WORKSPACE)
	scripts/fuzz.sh run $(TARGET) $(or $(FUZZ_SECONDS),600) $(FUZZ_TARGETS)

$(TOOLS)/installed: scripts/tools.txt
	python3 -m venv --clear $(TOOLS)
	$(TOOLS)/bin/pip install --quiet --disable-pip-version-check --require-hashes --only-binary :all: --requirement $<
	touch $@

lint: $(TOOLS)/installed ## linters for Python, Go, JavaScript and shell, and a search for import cycles in the crates
	$(STEP) "ruff" $(TOOLS)/bin/ruff check --no-cache interop packaging scenarios scripts
	$(STEP) "ty" scripts/types.sh $(TOOLS)/bin
	$(STEP) "shellcheck" $(TOOLS)/bin/shellcheck .ci/run scripts/*.sh packaging/*.sh packaging/quorate.init packaging/service/*.sh packaging/service/prepare packaging/service/quorate-take-over packaging/deb/*inst packaging/deb/*rm interop/harness/machine/*.sh
	$(STEP) "gofmt and go vet" scripts/vet.sh
	$(STEP) "tsc and oxlint" env PYTHONPATH=interop python3 -m groups.simulator.browser
	$(STEP) "import cycles" python3 scripts/circles.py src/*/*/src sim/src sim/*/src
	$(STEP) "cycles of folders" python3 scripts/circles.py --folders src/core/member/src

deny: $(TOOLS)/installed
	$(CARGO) fetch --locked --quiet
	$(STEP) "cargo deny" $(TOOLS)/bin/cargo-deny --offline check licenses bans sources
	$(STEP) "cargo shear" $(TOOLS)/bin/cargo-shear

advisories: $(TOOLS)/installed
	$(TOOLS)/bin/cargo-deny --locked check advisories

# For developers: the server, its links and interop's programs, built incrementally.
server:
	$(STEP) "build of the server" $(CARGO) build --profile optimised --locked --bin quorate --examples
	@$(call tool-links,optimised)

# Cargo does not know that the lints depend on these files.
$(TARGET)/lints: scripts/clippy.sh $(wildcard */clippy.toml src/*/clippy.toml src/*/*/clippy.toml sim/*/clippy.toml)
	@[ ! -e $@ ] || $(CARGO) clean --workspace --quiet
	@mkdir -p $(TARGET) && touch $@

# Debug builds of all programs, with the simulator's hooks, and of the tests.
debug-server: $(TARGET)/lints
	$(STEP) "build and clippy" $(GATE) $(BUILD) --tests --bins
	@$(call tool-links,debug)

# Incremental, and without lints.
sim-binary:
	$(BUILD) --bin quorate-sim

# The gate's build without its tests: the simulator, and a server whose seeded bugs can be switched on.
server-with-bugs: $(TARGET)/lints
	$(GATE) $(BUILD) --bins
	cd $(TARGET)/debug && { cmp -s quorate quorate-with-bugs || cp --remove-destination quorate quorate-with-bugs; }

interop-tools: $(TOOLS)/installed
	$(STEP) "tools for interop" python3 interop/prepare.py

# `make nightly` does the same with an optimised server.
interop: lint debug-server ## test with etcd's own tools and clients, and with etcd and quorate in one cluster
	python3 interop/interop.py $(call programs,debug) --at-a-time 3 --only $(SHORT)

# A part of `interop.py --list-parts`, with more rounds and data.
interop-full-%: server server-with-bugs
	python3 interop/interop.py --full $(call programs,optimised) --part $*

# The judge compares times.
interop-full-judge: server
	python3 interop/interop.py --full --part judge --server $(TARGET)/optimised/quorate $(if $(BEFORE),--previous "$(BEFORE)") \
	    $(if $(FIRST),--first-seed $(FIRST)) $(OPTIONS)

# The path of a program that interop installs or builds.
interop-path = $$(cd interop && python3 -c 'from harness import install; print(install.$(1)($(2)))' | tail -1)
# Published figures are from the build of the packages. PROFILE=release is quicker to build.
PROFILE := dist
BENCH := $(TARGET)/$(PROFILE)/quorate-bench

measured:
	$(CARGO) build --profile $(PROFILE) --locked --bin quorate --bin quorate-bench

growth: measured
	$(BENCH) growth $(OPTIONS)

# The counts are those of the gate's build.
instructions: debug-server
	@command -v valgrind >/dev/null || { apt-get update && apt-get install -y valgrind; }
	$(STEP) "instructions" $(TARGET)/debug/quorate-bench instructions --expected src/programs/bench/instructions.json $(OPTIONS)

# The previous release, built with the same profile. BEFORE=path replaces it.
BEFORE_PROGRAM = $(or $(BEFORE),$(call interop-path,previous_quorate,"$(PROFILE)"))
# Each part has a folder of its own, which keeps its JSON and its plots.
BESIDE = --before "$(BEFORE_PROGRAM)" --rounds 3 --dir $(TARGET)/bench/$*
# The parts after `bench-cluster`, which has the rows `nodes` and `nodes-tls`.
BENCH_PARTS := $(addprefix bench-,storage calls heavy compaction catch-up)

# If OPTIONS name the rows, one part measures them all.
bench: ## compare with etcd 3.7 and the previous release, for hours; a part is bench-nodes or bench-calls (BEFORE=path, OPTIONS of `quorate-bench costs`)
	@$(MAKE) --no-print-directory -j1 --keep-going bench-cluster $(if $(findstring --rows,$(OPTIONS)),,$(BENCH_PARTS))

ETCDS = --etcd "$(call interop-path,etcd37_with_tools)" --etcd-v2 "$(call interop-path,etcd)" --kube-apiserver "$(call interop-path,kubernetes_server)/kube-apiserver"
# `catch-up`, a row of `quorate-bench costs`, or a group of rows.
bench-%: measured
	"$(BEFORE_PROGRAM)" --version
	$(BENCH) $(if $(filter catch-up,$*),catch-up $(BESIDE),costs $(BESIDE) $(ETCDS) --rows $* $(OPTIONS))

sim-optimised:
	$(CARGO) build --profile optimised --locked -p quorate-sim --features sim

soak: soak-plain soak-membership ## simulate 10,000 new seeds, then as many with membership changes (SEEDS=n, FIRST=n)

soak-plain soak-membership: sim-optimised
	$(TARGET)/optimised/quorate-sim soak --first $(or $(FIRST),$(shell date +%s)0000) --seeds $(or $(SEEDS),10000) $(if $(filter %-membership,$@),--membership)

reach: ## list the lines of the core, the API and the backup that a soak of 16 CPU minutes never executes (MINUTES=n, FIRST=n)
	env RUSTC_WORKSPACE_WRAPPER=$(abspath scripts/counted.sh) LLVM_PROFILE_FILE=/dev/null $(BUILD) --bin quorate-sim
	scripts/reach.py $(SIMULATOR) $(or $(MINUTES),16) $(or $(FIRST),$(shell date +%s)0000)

nightly: ## today's share of the tests that take too long for the gate (DAY=mon, PARTS="fuzz slow-tests"); nightly-plan prints the week
	@scripts/nightly.sh $(TARGET) $(PARTS)

nightly-plan:
	@scripts/nightly.sh --plan
