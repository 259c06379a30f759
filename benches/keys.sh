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

for id in 1 2 3; do
    memory=$(awk '/^VmRSS/ { printf "%.0f", $2 / 1024 }' "/proc/${pids[id - 1]}/status")
    echo "n$id: $memory MiB of memory, $(du --summarize --block-size=1M "$work/n$id" | cut -f 1) MiB on disk"
done

kill -9 "${pids[2]}"
wait "${pids[2]}" 2>/dev/null || (($? == 137))
unset 'pids[2]'
rm "$work/n3.log"
started_ms=$(date +%s%3N)
start_node 3 "$net.3"
await n3 grep -q ^READY "$work/n3.log"
echo "n3 is ready $(($(date +%s%3N) - started_ms)) ms after a restart"
