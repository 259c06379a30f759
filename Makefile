# Every target does its own setup: it installs prerequisites (deploy/prerequisites.sh), and compiles RocksDB once (deploy/rocksdb.sh).
# RocksDB and Cargo's intermediate files are in a cache that all clones share (MERIDIAN_CACHE). Binaries go to target/ (CARGO_TARGET_DIR).

SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
MAKEFLAGS += --no-print-directory

# rustup's directory, for shells that were started before Rust was installed.
export PATH := $(PATH):$(HOME)/.cargo/bin
TARGET := $(abspath $(or $(CARGO_TARGET_DIR),target))
# The directory of the binaries of the selected profile.
BIN_DIR = $(TARGET)/$(if $(filter dev,$(PROFILE)),debug,$(PROFILE))
SEEDS ?= 200
MODE ?= async
ALTERS ?= by-seed
SCENARIO ?= ordinary
FROM ?= 1
# The package, the test binary and the filter of `make test`. These names are too common to take from the environment.
P =
KIND =
T =

export CARGO_BUILD_BUILD_DIR ?= $(or $(MERIDIAN_CACHE),$(HOME)/.cache/meridian)/build
export RUSTC_WORKSPACE_WRAPPER := $(CURDIR)/.cargo/workspace-rustc.sh

# Tests and containers use `dev`, paired benchmarks and long swarms `fast`, and packages and published figures `release`.
PROFILE ?= dev
# The dev profile leaves out jemalloc, which takes minutes to compile and matters only for performance.
DEV_FEATURES = --no-default-features
# Cargo compiles a library again for each set of features, so all builds of one profile select the same packages. Those of `dev` add one
# small test, which enables the features of `make test`. Those of `release` leave out the simulator, which enables the injected bugs.
SELECT_dev = --workspace $(DEV_FEATURES) --test formats
SELECT_fast = --workspace
SELECT_release = -p meridian-cli -p meridian-node -p meridian-benches

# The prefix of every cargo command. ROCKSDB_LIB_DIR from the environment takes precedence.
SETUP = deploy/prerequisites.sh; \
	ROCKSDB_LIB_DIR=$${ROCKSDB_LIB_DIR:-$$(deploy/rocksdb.sh $(ROCKSDB_OPTIONS))}; \
	$(if $(ROCKSDB_OPTIONS),,$(REJECT_QUICK_ROCKSDB)) \
	export ROCKSDB_LIB_DIR ROCKSDB_STATIC=1;
REJECT_QUICK_ROCKSDB = if grep -q -s -e '^-Og ' "$$ROCKSDB_LIB_DIR/BUILD"; then \
	echo "ROCKSDB_LIB_DIR names the demo's unoptimized RocksDB; unset it" >&2; exit 2; fi;

# Only release binaries embed their commit, because each new value recompiles them.
unexport KV_COMMIT
COMMIT = $(if $(filter release,$(PROFILE)),KV_COMMIT=$$(git rev-parse --short=12 HEAD 2>/dev/null || true))
# Builds the binaries that are named after it. PREBUILT=1 skips the build.
BUILD = $(if $(PREBUILT),true,$(SETUP) $(COMMIT) cargo build --profile $(PROFILE) \
	$(or $(SELECT_$(PROFILE)),$(error PROFILE must be dev, fast or release)))
BUILD_CHAOS = $(BUILD) $(if $(filter release,$(PROFILE)),-p meridian-chaos) --bin kv-chaos

.PHONY: help demo demo-binaries tour up down
.PHONY: setup build binaries all-binaries fast client bench-binaries python test-wheel image package release clean clean-workspace
.PHONY: test build-tests fmt fmt-check clippy lint audit
.PHONY: pair swarm swarm-long experiments redis-reads
.PHONY: conformance incidents python-check analytics-check grpc-check examples-check redis-check console-check
.PHONY: soak members-check repair-check upgrade-check sites-check space-check bulk-check erasure-check drills containers-check release-check package-check chart-check kubernetes-check

##@ Try Meridian

help: ## List the targets
	@sed -n -E 's/^##@ (.*)/\n\1/p; s/^([a-z-]+):.*## /  \1\t/p' $(MAKEFILE_LIST) | expand -t 20

demo: demo-binaries ## Start three zones on this machine and open a prompt
	@$(BIN_DIR)/kv demo

demo-binaries: ROCKSDB_OPTIONS = $(if $(filter dev,$(PROFILE)),--quick)
demo-binaries: ## Build kv and kv-node as quickly as possible, for the demo, the tour and the tutorial
	@$(BUILD) --bin kv --bin kv-node --config .cargo/demo.toml

tour: demo-binaries ## Run a scripted tour on real data: a partition, conflicts, their resolution, a killed node
	@PATH="$(BIN_DIR):$$PATH" deploy/tour.sh

up: ## Start three zones in containers (NODES=3: three nodes per zone; WAN=1: delays between zones)
	@deploy/containers.sh fits
	@$(MAKE) image
	@KV="$(BIN_DIR)/kv" deploy/containers.sh up

down: ## Stop the containers (WIPE=1: also delete their data)
	@deploy/containers.sh down

##@ Build

setup: ## Install missing prerequisites and compile RocksDB once
	@$(SETUP) echo "RocksDB: $$ROCKSDB_LIB_DIR"

build: ## Build the whole workspace for development
	@$(SETUP) cargo build --workspace --all-targets $(DEV_FEATURES)

binaries: ## Build kv and kv-node (PROFILE=fast or PROFILE=release for optimized builds)
	@$(BUILD) --bin kv --bin kv-node

all-binaries: binaries ## Build kv, kv-node and kv-chaos
	@$(BUILD_CHAOS)

fast: override PROFILE = fast
fast: ## Build optimized kv-node and kv-bench incrementally, in target/fast, with an unoptimized kv beside them
	@$(BUILD) --bin kv-node --bin kv-bench
	@$(MAKE) client PROFILE=dev
	@ln -f "$(TARGET)/debug/kv" "$(BIN_DIR)/kv"

client:
	@$(BUILD) --bin kv

bench-binaries: PROFILE = release
bench-binaries: ## Build kv, kv-node, kv-bench and kv-chaos for published figures, in target/release
	@$(BUILD) --bin kv --bin kv-node --bin kv-bench
	@$(BUILD_CHAOS)

python: PROFILE = release
python: ## Build the Python wheel, in target/python
	@deploy/prerequisites.sh
	@CARGO_TARGET_DIR="$(TARGET)" python/wheel.sh "$(TARGET)/python" $(PROFILE)

# The wheel that the checks install. It has the extension of the dev build, so it compiles nothing but that.
test-wheel: override PROFILE = dev
test-wheel:
	@$(BUILD) --lib
	@$(if $(PREBUILT),true,python3) .cargo/pack_wheel.py "$(BIN_DIR)/libmeridian_native.so" "$(TARGET)/python-check"

image: binaries ## Build a container image of kv and kv-node; needs a Docker engine, but no registry
	@deploy/containers.sh image "$(BIN_DIR)"

package: PROFILE = release
package: binaries ## Build a tar archive and a .deb of kv and kv-node, in target/package
	@deploy/package/make.sh "$(BIN_DIR)" "$(TARGET)/package"

release: ## Build packages, image, wheel, checksums and release notes (FORCE=1), in target/release-files
	@deploy/release/ready.sh >/dev/null
	@$(MAKE) binaries python PROFILE=release
	@deploy/release/make.sh "$(TARGET)/release" "$(TARGET)/release-files" "$(TARGET)"/python/meridian-*.whl

clean: ## Delete this clone's binaries, and the intermediate files of all clones
	@cargo clean

clean-workspace:
	@cargo clean --workspace

##@ Check the code

test: ## Run all tests, or one test binary (P=core, with KIND=integration for other than unit tests); T=NAME selects tests
	@$(SETUP) .cargo/test.sh '$(P)' '$(KIND)' '$(T)' $(DEV_FEATURES)

build-tests: ## Compile the tests without running them
	@$(SETUP) cargo test --workspace $(DEV_FEATURES) --no-run

fmt: ## Format the Rust code
	@cargo fmt --all

fmt-check: ## Fail if any Rust code is not formatted
	@cargo fmt --all --check

# Clippy replaces the wrapper that keeps clones apart. It lints again when its options change, so one of them names the clone.
clippy: ## Lint the Rust code; warnings are errors
	@$(SETUP) cargo clippy --workspace --all-targets $(DEV_FEATURES) -- -D warnings --remap-path-prefix="$(CURDIR)=."

lint: ## Lint Python and shell files (ruff, mypy, shellcheck)
	@.ci/lint.sh

audit: ## Check the dependencies' licenses and security advisories; needs internet access; run it before a release
	@command -v cargo-deny >/dev/null || cargo install --locked cargo-deny
	@cargo deny check

##@ Measure

pair: WORKLOADS = put get
pair: ## Compare CPU time, bytes written and rate with another revision (BASE=REVISION WORKLOADS="put get" ROUNDS=8); WORKLOADS= runs all
	@benches/pair.sh "$(TARGET)" '$(BASE)' $(WORKLOADS)

##@ Simulate faults

swarm: ## Simulate a range of seeds (FROM=1 SEEDS=200 MODE=async ALTERS=by-seed SCENARIO=ordinary); use PROFILE=fast for thousands
	@$(BUILD_CHAOS)
	@"$(BIN_DIR)/kv-chaos" swarm --from $(FROM) --seeds $(SEEDS) --mode $(MODE) --alters $(ALTERS) --scenario $(SCENARIO) $(if $(MARKS),--marks "$(MARKS)")

swarm-long: SEEDS = 1000
swarm-long: FROM := $(shell date +%s)
swarm-long: export MARKS = $(TARGET)/marks.txt
swarm-long: ## Simulate new seeds of every mode and run the experiments (SEEDS=1000, 90 minutes or more on two cores); run it after changing the core
	@rm -f "$$MARKS"
	@for mode in async sync snapshot; do $(MAKE) swarm PROFILE=fast FROM=$(FROM) SEEDS=$(SEEDS) MODE=$$mode; done
	@$(MAKE) swarm PROFILE=fast FROM=$$(($(FROM) + $(SEEDS))) SEEDS=$$(($(SEEDS) / 2)) ALTERS=always
	@for scenario in witness disaster collections zone-loss; do $(MAKE) swarm PROFILE=fast FROM=$(FROM) SEEDS=$$(($(SEEDS) / 2)) SCENARIO=$$scenario || exit; done
	@for mode in async sync snapshot; do $(MAKE) swarm PROFILE=fast FROM=$(FROM) SEEDS=$$(($(SEEDS) / 10)) MODE=$$mode SCENARIO=catch-up; done
	@for scenario in idle feed; do for mode in async sync snapshot; do $(MAKE) swarm PROFILE=fast FROM=$(FROM) SEEDS=$$(($(SEEDS) / 2)) MODE=$$mode SCENARIO=$$scenario || exit; done; done
	@$(MAKE) experiments SEEDS=3
	@"$(TARGET)/fast/kv-chaos" marks "$$MARKS"

experiments: binaries ## Run the built-in experiments: all on the simulator (SEEDS=3), some on real processes
	@$(BUILD_CHAOS)
	@chaos/e2e/experiments.sh "$(BIN_DIR)"

redis-reads: binaries ## Check that Redis reads of several keys see real states, and that alters only delay commands; needs an idle machine
	@$(BUILD_CHAOS)
	@"$(BIN_DIR)/kv-chaos" redis-reads --seconds 4

##@ Test clients and protocols

conformance: binaries test-wheel ## Run every feature on every mode, topology and fault condition (OPTIONS="--topology 3x3 --condition killed")
	@chaos/e2e/conformance.sh "$(BIN_DIR)" "$(TARGET)/python-check" $(OPTIONS)

incidents: binaries test-wheel ## Stage five incidents, and find each cause with the runbook for a slow or full cluster
	@PROGRAM=incidents chaos/e2e/conformance.sh "$(BIN_DIR)" "$(TARGET)/python-check" $(OPTIONS)

python-check: binaries test-wheel ## Test the Python package, its guide and its type hints against a temporary cluster
	@chaos/e2e/python-check.sh "$(BIN_DIR)" "$(TARGET)/python-check"

analytics-check: ## Run python-check with Spark and Dask as well
	@ENGINES=all $(MAKE) python-check

grpc-check: binaries ## Run the examples of docs/guides/grpc.md against a temporary cluster
	@chaos/e2e/grpc-check.sh "$(BIN_DIR)"

examples-check: binaries ## Build the Go and Java carts, and let them merge the writes of a partition
	@chaos/e2e/examples-check.sh "$(BIN_DIR)"

redis-check: binaries ## Compare replies with Redis, and run Redis libraries and job queues against temporary clusters (PART=protocol, clients, queues or rates)
	@chaos/e2e/redis-check.sh "$(BIN_DIR)"

console-check: binaries ## Test the web console in a browser against a temporary cluster
	@chaos/e2e/console-check.sh "$(BIN_DIR)"

##@ Test operations and deployments

soak: PROFILE = release
soak: all-binaries ## Run an hour of load on 10 million keys, through faults and administration (OPTIONS="--keys 1000000 --nodes 3 --minutes 20")
	@"$(BIN_DIR)/kv-chaos" soak --report "$(TARGET)/soak.html" $(OPTIONS)

members-check: binaries ## Grow a zone from one node to six, move the nodes and shrink it again, under load
	@$(BUILD_CHAOS)
	@chaos/e2e/members-check.sh "$(BIN_DIR)"

repair-check: binaries ## Check that a zone replaces a dead node and rebuilds damaged ones by itself, under load
	@$(BUILD_CHAOS)
	@chaos/e2e/repair-check.sh "$(BIN_DIR)"

upgrade-check: all-binaries ## Upgrade three zones of three nodes under load (OLD=the directory of a release's kv and kv-node)
	@chaos/e2e/upgrade-check.sh "$(BIN_DIR)" "$(OLD)"

sites-check: binaries ## Destroy, retire and rebuild sites: one of three, and each of two that have a witness
	@chaos/e2e/retire-check.sh "$(BIN_DIR)"
	@chaos/e2e/witness-check.sh "$(BIN_DIR)"

space-check: binaries ## Fill disks and outboxes during splits, drains and restores; needs root
	@chaos/e2e/space-check.sh "$(BIN_DIR)"

bulk-check: PROFILE = fast
bulk-check: binaries ## Kill nodes while they ingest the tables of imports, splits, alters, Raft snapshots and mirrors
	@python3 -B benches/bulk_kills.py "$(BIN_DIR)"

erasure-check: ## Erase a tenant from three zones of three nodes, and search their APIs and files for it
	@$(SETUP) cargo test --package meridian-node --package meridian-features $(DEV_FEATURES) --test real -- --ignored erasure::

drills: image ## Rehearse disasters on containers: two zones lost, each of two sites lost, a restore by time (DRILLS=two-zones)
	@chaos/e2e/drills.sh "$(BIN_DIR)" $(DRILLS)

containers-check: binaries ## Test a temporary cluster in containers, with the tour and an experiment
	@$(BUILD_CHAOS)
	@chaos/e2e/containers-check.sh "$(BIN_DIR)"

release-check: binaries test-wheel ## Run the steps of `make release` after the compilation, on development binaries
	@chaos/e2e/release-check.sh "$(BIN_DIR)" "$(TARGET)/python-check"

package-check: PROFILE = release
package-check: package ## Install, upgrade and run the .deb in a clean Debian; needs root
	@chaos/e2e/package-check.sh "$(TARGET)/package/meridian_$$("$(BIN_DIR)/kv" --version | awk '{ print $$2 }')_$$(dpkg --print-architecture).deb"

chart-check: ## Lint the Helm chart and test its values schema; needs micromamba
	@chaos/e2e/chart-check.sh

# The memory limit is tested with the allocator that ships.
kubernetes-check: PROFILE = release
kubernetes-check: image ## Test the Helm chart on a real control plane, with pods as containers; needs root and micromamba (SCENARIOS=lifecycle)
	@$(BUILD) --bin kv-bench
	@chaos/e2e/kubernetes-check.sh "$(BIN_DIR)" $(SCENARIOS)
