#!/usr/bin/env bash
# Measures how fast the third of three zones catches up. Round trips take 100 ms, and each link carries 100 Mbit/s. Needs root.
#
#     benches/catch-up.sh BIN_DIR sync           a node is down for 60 s, and later returns with an empty disk
#     benches/catch-up.sh BIN_DIR etcd           the same with etcd
#     benches/catch-up.sh BIN_DIR async          a zone is partitioned for 60 s
#     benches/catch-up.sh BIN_DIR anti-entropy   1 % of a million small keys change during a partition that overflows the outbox
#     benches/catch-up.sh BIN_DIR cut            a mirror gets cuts with 100 changed keys each
#
# In the first three, the store has 1 GB of random values, which a client in z1 overwrites at 30 % of a link. The limit is the missing
# data divided by the other 70 %. The exit code is 1 if a put failed or the zone did not catch up.
#
# DATA_MB: the size of the data (1000). SHARDS: the number of shards (the default of `kv`). KEYS: the number of small keys (1000000).
set -euo pipefail
scenario=${2:-}
[[ $scenario =~ ^(sync|etcd|async|anti-entropy|cut)$ ]] || { echo "usage: catch-up.sh BIN_DIR sync|etcd|async|anti-entropy|cut" >&2; exit 2; }
((EUID == 0)) || { echo "catch-up.sh creates network namespaces; run it as root" >&2; exit 2; }
# shellcheck source=benches/servers.sh
source "$(dirname "${BASH_SOURCE[0]}")/servers.sh" "$1"
# shellcheck source=benches/wan_network.sh
source "$benches/wan_network.sh"
"$benches/../deploy/prerequisites.sh" iproute2 python3 >&2

data_bytes=$((${DATA_MB:-1000} * 1000000))
keys=${KEYS:-1000000}
link_bytes_per_s=12500000
write_bytes_per_s=$((link_bytes_per_s * 30 / 100))
outage_s=60
catch_up_s_max=900
store=meridian
failed=0
export KV_KEYSPACE=data

toggle_partition() { kill -USR1 "$relay_pid"; }
limit_bandwidth() { kill -USR2 "$relay_pid"; }
client() { in_zone "$1" python3 "$benches/catch_up_client.py" "$store" "${hosts[$1 - 1]}" "${@:2}"; }
calculate() { awk "BEGIN { printf \"%.${2:-1}f\", $1 }"; }

# start_member NUMBER [FLAG...]
start_member() {
    if [[ $store == etcd ]]; then
        set_etcd_flags "$1" "${hosts[@]}"
        # The member with the shortest election timeout becomes the leader.
        start "n$1" ip netns exec "$prefix$1" "$etcd_binary" "${etcd_flags[@]}" --heartbeat-interval 150 \
            --election-timeout $(($1 == 1 ? 1500 : 15000)) --initial-election-tick-advance=false "${@:2}"
    else
        start "n$1" ip netns exec "$prefix$1" "$bin/kv-node" --config "$work/node.toml" --cluster "$work/cluster.toml" --node "n$1" \
            --data "$work/n$1" --core-threads 1 --redis-addr "${hosts[$1 - 1]}:7403"
    fi
    node_pids[$1]=$!
}

# start_cluster KEYSPACE_FLAG...
start_cluster() {
    local i
    write_cluster_file "z1:${hosts[0]}" "z2:${hosts[1]}" "z3:${hosts[2]}"
    # Only these namespaces can reach the nodes, so they need no TLS.
    printf 'insecure = true\nredis_databases = ["data"]\n' >"$work/node.toml"
    for i in 1 2 3; do start_member "$i"; done

    if [[ $store == etcd ]]; then
        await n3 in_zone 3 curl --fail --max-time 5 --noproxy '*' "http://${hosts[2]}:2379/health"
    else
        await n1 kv health
        kv keyspace create data "$@" ${SHARDS:+--shards "$SHARDS"} >/dev/null
        await n1 kv health
    fi
}

# Fills the store over unlimited links, and then writes until the script ends.
start_load() {
    client 1 fill "$data_bytes"
    start load ip netns exec "${prefix}1" python3 "$benches/catch_up_client.py" "$store" "${hosts[0]}" write "$data_bytes" "$write_bytes_per_s"
    load_began=$EPOCHREALTIME
    client 3 await "$catch_up_s_max"
    limit_bandwidth
    sleep 5

    local began=$EPOCHREALTIME
    sleep 20
    read -r p99_before _ <<<"$(client 1 summarize "$work/load.log" "$began" "$EPOCHREALTIME")"
    echo "| Scenario | Missing | Limit | Caught up after | Ratio | Snapshots or rounds, in all keyspaces | Put p99 before | Put p99 meanwhile | Failed puts |"
    echo "|---|--:|--:|--:|--:|--:|--:|--:|--:|"
}

# measure LABEL FAULT_TIME MISSING_BYTES: waits until z3, whose fault has just ended, has caught up, and prints a row.
measure() {
    local began=$EPOCHREALTIME copies=unknown elapsed limit p99 failures
    # A node without a replica reads from another zone, which would pass for having caught up.
    if [[ $scenario == sync ]]; then kv node settle --wait "${catch_up_s_max}s" >/dev/null; fi
    client 3 await "$catch_up_s_max"
    elapsed=$(calculate "$EPOCHREALTIME - $began")

    limit=$(calculate "$3 / ($link_bytes_per_s - $write_bytes_per_s)")
    read -r p99 failures <<<"$(client 1 summarize "$work/load.log" "$2" "$EPOCHREALTIME")"
    ((failures == 0)) || failed=1
    if [[ $store == meridian ]]; then copies=$(awk '/installed a Raft snapshot|started anti-entropy/ { n++ } END { print n + 0 }' "$work/n3.log"); fi
    echo "| $1 | $(calculate "$3 / 1e6" 0) MB | $limit s | $elapsed s | $(calculate "$elapsed / $limit" 2) | $copies | $p99_before ms | $p99 ms | $failures |"
}

etcd_members() { in_zone 1 curl --silent --show-error --fail --noproxy '*' "http://${hosts[0]}:2379/v3/cluster/member/$1" --data "$2"; }

# An etcd member that has lost its disk must join as a new one.
replace_etcd_member() {
    local id
    id=$(etcd_members list '{}' | python3 -c 'import json, sys; print(*(m["ID"] for m in json.load(sys.stdin)["members"] if m["name"] == "e3"))')
    etcd_members remove "{\"ID\":\"$id\"}" >/dev/null
    await n1 etcd_members add "{\"peerURLs\":[\"http://${hosts[2]}:2380\"]}"
    start_member 3 --initial-cluster-state existing
}

measure_replica() {
    local fault=$EPOCHREALTIME missing=$data_bytes
    kill_node 3
    sleep "$outage_s"
    start_member 3
    measure "$scenario: a node is down for $outage_s s" "$fault" $((outage_s * write_bytes_per_s))

    fault=$EPOCHREALTIME
    kill_node 3
    rm -rf "$work/n3" "$work/e3"
    if [[ $store == etcd ]]; then
        replace_etcd_member
        # By default, etcd keeps every revision.
        missing=$(calculate "$data_bytes + ($EPOCHREALTIME - $load_began) * $write_bytes_per_s" 0)
    else
        start_member 3
    fi
    measure "$scenario: a node returns with an empty disk" "$fault" "$missing"
}

measure_partition() {
    local fault=$EPOCHREALTIME
    toggle_partition
    sleep "$outage_s"
    toggle_partition
    measure "async, ${SHARDS:-default} shards: a partition of $outage_s s" "$fault" $((outage_s * write_bytes_per_s))
}

# import_keys COUNT STEP: writes random values of 64 characters to COUNT keys that are STEP apart.
import_keys() {
    head -c $(($1 * 48)) /dev/urandom | base64 --wrap 64 |
        awk -v step="$2" '{ printf "{\"key\":\"key-%012d\",\"value\":\"%s\"}\n", (NR - 1) * step, $0 }' >"$work/keys.jsonl"
    kv import "$work/keys.jsonl" >"$work/import.log" 2>&1 || { cat "$work/import.log" >&2; return 1; }
}

traffic_bytes() { in_zone 3 cat /sys/class/net/wan3/statistics/{rx,tx}_bytes | awk '{ sum += $1 } END { printf "%.0f", sum }'; }

measure_anti_entropy() {
    local i began bytes
    import_keys "$keys" 1
    kv lag --wait "${catch_up_s_max}s" >/dev/null
    printf '[bounds]\noutbox_bytes_max = 1048576\nwatch_bytes = 65536\n' >>"$work/node.toml"
    for i in 1 3; do
        kill_node "$i"
        start_member "$i"
    done
    await n1 kv health
    limit_bandwidth

    toggle_partition
    sleep 5
    import_keys $((keys / 100)) 100
    sleep 5
    toggle_partition
    await n3 grep -q 'started anti-entropy' "$work/n3.log"
    began=$EPOCHREALTIME bytes=$(traffic_bytes)
    until grep -q 'finished anti-entropy' "$work/n3.log"; do
        ((${EPOCHREALTIME%.*} < ${began%.*} + catch_up_s_max)) || { echo "the round has not ended within $catch_up_s_max s" >&2; exit 1; }
        sleep 0.1
    done
    echo "Anti-entropy with $((keys / 100)) of $keys keys changed: $(calculate "$EPOCHREALTIME - $began") s," \
        "$(calculate "($(traffic_bytes) - $bytes) / 1e6") MB in both directions"
    kv --timeout 5m digest >/dev/null
}

# Prints the CPU time of n1's core thread in nanoseconds, and the bytes that n1 has read.
home_usage() {
    local task
    for task in "/proc/${node_pids[1]}/task/"*; do
        if grep -qs core "$task/comm"; then cut -d ' ' -f 1 "$task/schedstat"; fi
    done | awk '{ sum += $1 } END { printf "%.0f ", sum }'
    awk '/^rchar/ { print $2 }' "/proc/${node_pids[1]}/io"
}

measure_cuts() {
    local began cpu bytes cpu_after bytes_after
    import_keys "$keys" 1
    until kv mirror now data >/dev/null 2>"$work/mirror.log"; do
        ((SECONDS < 4 * catch_up_s_max)) || { cat "$work/mirror.log" >&2; exit 1; }
    done
    limit_bandwidth

    for _ in $(seq 11); do
        import_keys 100 $((keys / 100))
        read -r cpu bytes <<<"$(home_usage)"
        began=$EPOCHREALTIME
        kv --timeout 5m mirror now data >/dev/null
        read -r cpu_after bytes_after <<<"$(home_usage)"
        echo "$(calculate "($EPOCHREALTIME - $began) * 1000" 0) $(calculate "($cpu_after - $cpu) / 1e6") $(((bytes_after - bytes) / 1000))"
    done >"$work/cuts"
    median() { cut -d ' ' -f "$1" "$work/cuts" | sort -n | sed -n 6p; }
    echo "A cut with 100 of $keys keys changed, median of 11: $(median 1) ms, $(median 2) ms of the core's CPU time, $(median 3) kB read"
}

# Large packets keep the relay from becoming the bottleneck.
create_network 9000 --round-trip-ms 100 --mbit $((link_bytes_per_s * 8 / 1000000))
case $scenario in
    sync | etcd)
        if [[ $scenario == etcd ]]; then store=etcd etcd_binary=$(find_etcd); fi
        start_cluster --mode sync --home z1
        start_load
        measure_replica
        ;;
    async)
        start_cluster --mode async
        start_load
        measure_partition
        ;;
    anti-entropy)
        SHARDS=1 start_cluster --mode async --zones z1,z3
        measure_anti_entropy
        ;;
    cut)
        start_cluster --mode snapshot --zones z1,z3 --home z1 --interval 24h
        measure_cuts
        ;;
esac
exit "$failed"
