#!/usr/bin/env bash
# Compares the three keyspace modes on three zones of one node, on this machine's loopback interface, without delays between zones.
#
#     benches/modes.sh BIN_DIR [FLAG...]
#
# BIN_DIR holds release builds of kv, kv-node and kv-bench. The flags go to `kv-bench compare`, for example `--value-bytes 100,1024`.
# The client is in zone z1, which has the leaders of the sync keyspaces and is the home zone of the snapshot keyspace.
set -euo pipefail
# shellcheck source=benches/servers.sh
source "$(dirname "${BASH_SOURCE[0]}")/servers.sh" "${1:?usage: modes.sh BIN_DIR [FLAG...]}"

net=127.79.$((RANDOM % 250 + 1))
start_meridian "z1:$net.1" "z2:$net.2" "z3:$net.3"

stores=()
for mode in async sync snapshot; do
    home_flags=()
    [[ $mode == async ]] || home_flags=(--home z1)
    "$bin/kv" --endpoints "$net.1:7400" keyspace create "$mode" --mode "$mode" "${home_flags[@]}" >/dev/null
    stores+=(--store "$meridian,name=$mode,keyspace=$mode,zone=z1")
done

"$bin/kv" --endpoints "$net.1:7400" keyspace create leased --mode sync --home z1 --read-leases leader >/dev/null
stores+=(--store "$meridian,name=sync with a leader lease,keyspace=leased,zone=z1")

"$bin/kv-bench" compare "${stores[@]}" "${@:2}"
