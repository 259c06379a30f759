#!/usr/bin/env bash
# Compares the cost of operations in two builds of kv-node, which take turns on this machine. `make pair` builds both and runs this.
#
#     cost.sh NEW_BIN_DIR OLD_BIN_DIR [WORKLOAD...]      without a workload, runs all of them, in about ten minutes
#     cost.sh --check [WORKLOAD...]                      only checks the names of the workloads, and ROUNDS
#
# Both builds must have the same profile. They get the same client: kv and kv-bench from LOAD_BIN_DIR (default: OLD_BIN_DIR), and
# redis-benchmark. ROUNDS (8) is the number of measurements of each build. cost.py describes the method and the output.
set -euo pipefail
benches=$(dirname "${BASH_SOURCE[0]}")

command -v redis-benchmark >/dev/null || "$benches/../deploy/prerequisites.sh" redis-tools >&2
exec python3 -B "$benches/cost.py" "$@"
