# Every target does its own set-up: prerequisites (deploy/prerequisites.sh), and RocksDB compiled once into a cache
# outside the clone (deploy/rocksdb.sh). A target directory of your own is respected: CARGO_TARGET_DIR=... make test

SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
MAKEFLAGS += --no-print-directory

# Where rustup puts cargo, for shells that do not know it yet.
export PATH := $(PATH):$(HOME)/.cargo/bin
TARGET := $(abspath $(or $(CARGO_TARGET_DIR),target))
# Where cargo puts what it builds by a profile.
BIN_DIR = $(TARGET)/$(if $(filter dev,$(PROFILE)),debug,$(PROFILE))
SEEDS ?= 200
MODE ?= async
ALTERS ?= by-seed
# One profile for demonstrations, containers and tests: a machine compiles the workspace once. `release` is for what is installed or measured.
PROFILE ?= dev
# jemalloc takes minutes to compile, and gains what only measurements show.
FEATURES = $(if $(filter dev,$(PROFILE)),--no-default-features --features 'meridian-chaos/local meridian-storage/rocks')
# Cargo compiles a library anew for each set of features and of users. With both programs and one small test it picks those of `make test`.
AS_TESTS = $(if $(filter dev,$(PROFILE)),--bin kv --bin kv-node --test handshakes)

# Put before a cargo command. ROCKSDB_LIB_DIR from outside wins.
SETUP = deploy/prerequisites.sh; \
	ROCKSDB_LIB_DIR=$${ROCKSDB_LIB_DIR:-$$(deploy/rocksdb.sh)}; \
	export ROCKSDB_LIB_DIR ROCKSDB_STATIC=1;

# Put before the programs that are wanted.
BUILD = $(SETUP) KV_COMMIT=$$(git rev-parse --short=12 HEAD 2>/dev/null || true) \
	cargo build --workspace --profile $(PROFILE) $(FEATURES) $(AS_TESTS)

.PHONY: help setup build binaries test demo tour image package release containers-check grpc-check redis-check console-check python python-check analytics-check members-check sites-check up down swarm experiments clippy fmt fmt-check

help: ## This list
	@grep -E '^[a-z-]+:.*##' $(MAKEFILE_LIST) | sed -E 's/:.*## /\t/' | expand -t 12

setup: ## Install what is missing and compile RocksDB once
	@$(SETUP) echo "RocksDB: $$ROCKSDB_LIB_DIR"

build: ## The whole workspace, for development
	@$(SETUP) cargo build --workspace --all-targets $(FEATURES)

binaries: ## kv and kv-node, quick to compile; PROFILE=release: quick to run
	@$(BUILD) --bin kv --bin kv-node

test: ## All tests of the workspace
	@$(SETUP) cargo test --workspace $(FEATURES)

demo: binaries ## Three zones on this machine, and a shell on them
	@$(BIN_DIR)/kv demo

tour: binaries ## The tour on real input: partition, conflicts, resolution, a killed node
	@PATH="$(BIN_DIR):$$PATH" deploy/tour.sh

image: binaries ## A container image of kv and kv-node; needs a Docker engine, and no registry
	@deploy/containers.sh image "$(BIN_DIR)"

package: PROFILE = release
package: binaries ## A tar and a .deb of kv and kv-node, in target/package
	@deploy/package/make.sh "$(BIN_DIR)" "$(TARGET)/package"

release: ## What to publish of this version: packages, image, wheel, checksums, notes (SINCE=REVISION, FORCE=1), in target/release-files
	@deploy/release/ready.sh >/dev/null
	@$(MAKE) binaries python PROFILE=release
	@deploy/release/make.sh "$(TARGET)/release" "$(TARGET)/release-files" "$(TARGET)"/python/meridian-*.whl

containers-check: binaries ## Starts a cluster of its own on containers, tours it, makes an experiment on it, and leaves nothing
	@$(BUILD) --bin kv-chaos
	@deploy/containers-check.sh "$(BIN_DIR)"

grpc-check: binaries ## The examples of docs/guides/grpc.md, in Python, against a cluster of their own
	@deploy/grpc-check.sh "$(BIN_DIR)"

redis-check: binaries ## Clients of Redis, and Redis itself beside it, against a cluster of their own
	@deploy/redis-check.sh "$(BIN_DIR)"

console-check: binaries ## The console in a real browser, against a cluster of its own
	@deploy/console-check.sh "$(BIN_DIR)"

python: PROFILE = release
python: ## The Python package as a wheel, in target/python
	@deploy/prerequisites.sh
	@CARGO_TARGET_DIR="$(TARGET)" python/wheel.sh "$(TARGET)/python" $(PROFILE)

# With the profile that lints and tests have compiled much of already.
python-check: binaries ## The Python package, its manual and its type hints, against a cluster of its own
	@CARGO_TARGET_DIR="$(TARGET)" python/wheel.sh "$(TARGET)/python-check" dev
	@deploy/python-check.sh "$(BIN_DIR)" "$(TARGET)/python-check"

analytics-check: ## The same with Spark and Dask
	@ENGINES=all $(MAKE) python-check

members-check: binaries ## A zone grows from one node to six, moves and shrinks back, under load
	@$(BUILD) --bin kv-chaos
	@deploy/members-check.sh "$(BIN_DIR)"

sites-check: binaries ## Sites are lost for good, retired and built anew: one of three, and both of two with a witness
	@deploy/retire-check.sh "$(BIN_DIR)"
	@deploy/witness-check.sh "$(BIN_DIR)"

up: ## Three zones on containers (NODES=3: three nodes in each; WAN=1: far apart)
	@deploy/containers.sh fits
	@$(MAKE) image
	@KV="$(BIN_DIR)/kv" deploy/containers.sh up

down: ## End them (WIPE=1: with their data)
	@deploy/containers.sh down

swarm: ## The simulator over many seeds (SEEDS=200 MODE=async ALTERS=by-seed); PROFILE=sim for thousands
	@$(BUILD) --bin kv-chaos
	@"$(BIN_DIR)/kv-chaos" swarm --seeds $(SEEDS) --mode $(MODE) --alters $(ALTERS)

experiments: binaries ## Shipped experiments: all on the simulator, some on real processes
	@$(BUILD) --bin kv-chaos
	@deploy/experiments.sh "$(BIN_DIR)"

clippy: ## Lints; warnings are errors
	@$(SETUP) cargo clippy --workspace --all-targets $(FEATURES) -- -D warnings

fmt: ## Format the sources
	@cargo fmt --all

fmt-check: ## Fail when a source is not formatted
	@cargo fmt --all --check
