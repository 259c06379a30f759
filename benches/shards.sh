#!/usr/bin/env bash
# Compares keyspaces with different numbers of shards on one zone of three nodes, on this machine's loopback interface.
#
#     benches/shards.sh BIN_DIR [FLAG...]
#
# BIN_DIR holds release builds of kv, kv-node and kv-bench. The flags go to `kv-bench compare`, for example `--in-flight 64,256`.
# SHARDS lists the shard counts (4 5 9 27). Rates are relative to the first.
set -euo pipefail
# shellcheck source=benches/servers.sh
source "$(dirname "${BASH_SOURCE[0]}")/servers.sh" "${1:?usage: shards.sh BIN_DIR [FLAG...]}"

net=127.79.$((RANDOM % 250 + 1))
start_meridian "z1:$net.1" "z1:$net.2" "z1:$net.3"

stores=()
for shards in ${SHARDS:-4 5 9 27}; do
    "$bin/kv" --endpoints "$net.1:7400" keyspace create "shards-$shards" --mode async --shards "$shards" >/dev/null
    stores+=(--store "$meridian,name=$shards shards,keyspace=shards-$shards")
done

"$bin/kv-bench" compare "${stores[@]}" "${@:2}"
