#!/usr/bin/env bash
# Fills one zone of three nodes with keys, and measures its throughput, its memory and disk use, and the restart of a killed node.
#
#     benches/keys.sh BIN_DIR KEYS [FLAG...]
#
# BIN_DIR holds release builds of kv, kv-node and kv-bench. The flags go to `kv-bench compare`, for example `--seconds 10`.
set -euo pipefail
usage='usage: keys.sh BIN_DIR KEYS [FLAG...]'
keys=${2:?$usage}
# shellcheck source=benches/servers.sh
source "$(dirname "${BASH_SOURCE[0]}")/servers.sh" "$1"

net=127.79.$((RANDOM % 250 + 1))
start_meridian "z:$net.1" "z:$net.2" "z:$net.3"

# The gets come first, because kv-bench writes every key before them.
"$bin/kv-bench" compare --store "$meridian" --keys "$keys" --workloads get,put "${@:3}"

for id in 1 2 3; do print_usage "$id" "n$id"; done

kill_node 3
started_ms=$(date +%s%3N)
restart_node 3 "$net.3"
echo "n3 is ready $(($(date +%s%3N) - started_ms)) ms after a restart"
