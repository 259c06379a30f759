#!/usr/bin/env bash
# Compares a sync keyspace with etcd across three zones that are connected by an emulated WAN. Needs root.
#
#     benches/wan.sh BIN_DIR latency     p50 and p99 of puts and linearizable gets, with one client in each zone
#     benches/wan.sh BIN_DIR busy        puts in z1, while an import into an async keyspace saturates the links
#
# Each zone is a network namespace. wan_relay.py delays the IP packets between them, so TCP behaves as on a real WAN. Round trips take
# 60 ms (z1 to z2), 100 ms (z2 to z3) and 140 ms (z1 to z3). The exit code is 1 if any operation failed.
#
# LEADER: the zone of both stores' leaders (1). LOSS: the percentage of packets to drop (0). MBIT: the bandwidth of each zone's uplink
# in `busy`, in Mbit/s (20). SYNC_FLAGS: the options of `kv keyspace create` instead of `--home`; empty for automatic placement.
set -euo pipefail
usage="usage: wan.sh BIN_DIR latency|busy"
scenario=${2:-}
[[ $scenario == latency || $scenario == busy ]] || { echo "$usage" >&2; exit 2; }
((EUID == 0)) || { echo "wan.sh creates network namespaces; run it as root" >&2; exit 2; }
# shellcheck source=benches/servers.sh
source "$(dirname "${BASH_SOURCE[0]}")/servers.sh" "$1"

"$benches/../deploy/prerequisites.sh" iproute2 python3 >&2
etcd_binary=$(find_etcd)
leader=${LEADER:-1}
# shellcheck source=benches/wan_network.sh
source "$benches/wan_network.sh"

start_stores() {
    local i election_ms
    write_cluster_file "z1:${hosts[0]}" "z2:${hosts[1]}" "z3:${hosts[2]}"
    # Only these namespaces can reach the nodes, so they need no TLS.
    echo 'insecure = true' >"$work/node.toml"
    for i in 1 2 3; do
        start "n$i" ip netns exec "$prefix$i" "$bin/kv-node" --config "$work/node.toml" --cluster "$work/cluster.toml" --node "n$i" \
            --data "$work/n$i" --core-threads 1
        # The member with the shortest election timeout campaigns first and becomes the leader.
        election_ms=$((i == leader ? 1500 : 15000))
        set_etcd_flags "$i" "${hosts[@]}"
        start "e$i" ip netns exec "$prefix$i" "$etcd_binary" "${etcd_flags[@]}" --heartbeat-interval 150 \
            --election-timeout "$election_ms" --initial-election-tick-advance=false
    done
    for i in 1 2 3; do
        await "n$i" grep -q ^READY "$work/n$i.log"
        await "e$i" in_zone "$i" curl --fail --max-time 5 --noproxy '*' "http://${hosts[i - 1]}:2379/health"
    done
    local flags
    read -r -a flags <<<"${SYNC_FLAGS---home z$leader}"
    kv keyspace create orders --mode sync "${flags[@]}" >/dev/null
}

# measure ZONE STORE LABEL FLAG...: measures one client of `meridian` or `etcd` in the background. The table goes to a file.
measurements=()
measure() {
    local settings=kind=etcd,addr=${hosts[$1 - 1]}:2379
    [[ $2 == etcd ]] || settings=kind=meridian,addr=${hosts[$1 - 1]}:7400,keyspace=orders,zone=z$1
    in_zone "$1" "$bin/kv-bench" compare --store "$settings,name=$3" --in-flight 1 --keys 256 --rounds 1 "${@:4}" >"$work/$3.table" &
    measurements+=($!)
}

failed=0
await_measurements() {
    local pid
    for pid in "${measurements[@]}"; do wait "$pid" || failed=1; done
    measurements=()
}

measure_latency() {
    local i
    for i in 1 2 3; do
        # The long warm-up lets leaders move to their zone.
        measure "$i" meridian "Meridian in z$i" --seconds 10 --warm-up-seconds 15
        measure "$i" etcd "etcd in z$i" --seconds 10 --warm-up-seconds 15
    done
    await_measurements
}

measure_busy_links() {
    local i started import
    for i in 1 2 3; do in_zone "$i" tc qdisc add dev "wan$i" root tbf rate "${MBIT:-20}mbit" burst 64kb latency 50ms; done
    measure 1 meridian "Meridian on idle links" --workloads put --seconds 5 --warm-up-seconds 8
    await_measurements
    # 12,000 values of 8,000 characters.
    head -c 72000000 /dev/urandom | base64 --wrap 8000 |
        awk '{ printf "{\"key\":\"bulk/%d\",\"value\":\"%s\"}\n", NR, $0 }' >"$work/bulk.jsonl"
    started=$SECONDS
    kv import "$work/bulk.jsonl" >&2 &
    import=$!
    measure 1 meridian "Meridian on busy links" --workloads put --seconds 30
    measure 1 etcd "etcd on busy links" --workloads put --seconds 30
    await_measurements
    wait "$import"
    if kv lag --wait 240s >/dev/null; then
        echo "The 96 MB import reached both other zones after $((SECONDS - started)) s."
    else
        echo "The 96 MB import had not reached both other zones after $((SECONDS - started)) s."
        failed=1
    fi
}

create_network 1500 --loss-percent "${LOSS:-0}"
start_stores
if [[ $scenario == latency ]]; then measure_latency; else measure_busy_links; fi
# One header, then the rows of all tables. The ratio column is left out, because each table has a single store.
{
    awk 'NR <= 2' "$work"/*.table
    awk 'FNR > 2' "$work"/*.table | sort
} | cut -d '|' -f 1,2,5,6,8,9,12-
exit "$failed"
