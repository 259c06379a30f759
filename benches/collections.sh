#!/usr/bin/env bash
# Measures point operations on hashes, sets, sorted sets and lists of two sizes, on the three zones of `kv demo`.
#
#     benches/collections.sh BIN_DIR [MEMBERS [TYPE...]]
#
# BIN_DIR holds release builds of kv and kv-node. MEMBERS is the larger size (1000000). TYPE is hash, set, zset or list.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

export PATH="${1:?usage: collections.sh BIN_DIR [MEMBERS [TYPE...]]}:$PATH"
tools=$(python/venv.sh collections 'redis>=8,<9')

# shellcheck source=chaos/e2e/own-demo.sh
source chaos/e2e/own-demo.sh
# shellcheck disable=SC2119
start_demo
"$tools/bin/python" -B benches/collection_costs.py "${2:-1000000}" "${@:3}"
