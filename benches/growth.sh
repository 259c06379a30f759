#!/usr/bin/env bash
# Grows a zone from three nodes to nine, splits its keyspace, scrubs it and drains three nodes, under load. Prints the latency of each
# phase, and the keys, leaders and disk use of each node. Fails if a history is not linearizable, or if an imported record has changed.
#
#     benches/growth.sh BIN_DIR
#
# BIN_DIR holds kv, kv-node, kv-bench and kv-chaos. KEYS is the number of imported records (100000). SLOWDOWN multiplies the duration
# of the load in each phase (1).
set -euo pipefail
# shellcheck source=benches/servers.sh
source "$(dirname "${BASH_SOURCE[0]}")/servers.sh" "${1:?usage: growth.sh BIN_DIR}"
"$benches/../deploy/prerequisites.sh" jq >&2

keys=${KEYS:-100000}
slowdown=${SLOWDOWN:-1}
net=127.80.$((RANDOM % 250 + 1))
export KV_ENDPOINTS=$net.1:7400,$net.2:7400,$net.3:7400

kv() { "$bin/kv" --timeout 30s "$@"; }

fail() {
    echo "growth: $*" >&2
    exit 1
}

# The keys of a node are computed from its share of the replicas.
print_nodes() {
    kv status --json | jq -r --argjson keys "$keys" '
        .keyspaces[0].shards as $shards | "\($shards) shards", (.zones[0].nodes[] |
        "  \(.node): \(.groups) replicas, \(.groups * $keys / $shards | round) keys, \(.groups_led) leaders, \(.store_bytes / 1048576 | round) MiB")'
}

# phase NAME SECONDS COMMAND...: runs the command while eight clients read and write for that long, and prints their latency while it ran.
phase() {
    local seconds=$(($2 * slowdown)) started load from_ns to_ns
    started=$(date +%s%N)
    "$bin/kv-chaos" drive --workload register --clients 8 --keys 64 --seed "$RANDOM" --seconds "$seconds" \
        --history "$work/history" >"$work/load.log" 2>&1 &
    load=$!
    sleep 1
    from_ns=$(($(date +%s%N) - started))
    "${@:3}" >/dev/null
    to_ns=$(($(date +%s%N) - started))
    wait "$load" || fail "the clients observed an anomaly: $(tail -n 5 "$work/load.log")"
    ((to_ns < seconds * 1000000000)) || fail "the phase '$1' took longer than its load; raise SLOWDOWN"
    jq -rs --arg name "$1" --argjson from "$from_ns" --argjson to "$to_ns" '
        def ms: . / 100000 | round / 10;
        map(select(.call >= $from and .call <= $to)) | (map(select(.status == "info")) | length) as $unknown |
        map(select(.return) | .return - .call) | sort |
        "\($name): \(($to - $from) / 1000 | ms) s, \(length) operations, \($unknown) with an unknown outcome, " +
        "p50 \(.[length / 2 | floor] | ms) ms, p99 \(.[length * 0.99 | floor] | ms) ms, longest \(last | ms) ms"' "$work/history"
}

add_nodes() {
    local n
    for n in 4 5 6 7 8 9; do
        kv node add "n$n" --in z1 --addr "$net.$n:7400" --peer-addr "$net.$n:7401"
        start "n$n" "$bin/kv-node" --join "$net.1:7401" --node "n$n" --data "$work/n$n" --core-threads 1
    done
    kv node settle --wait 5m
}

drain_nodes() {
    local n
    for n in 7 8 9; do kv node drain "n$n"; done
    kv node settle --wait 5m
}

start_meridian "z1:$net.1" "z1:$net.2" "z1:$net.3"
await n1 kv health
awk -v keys="$keys" 'BEGIN { for (n = 0; n < keys; n++) printf "record-%d\t%0200d\n", n, n }' | sort >"$work/records.tsv"
kv import "$work/records.tsv" >/dev/null

phase "three nodes" 12 sleep 10
print_nodes
phase "six nodes join" 20 add_nodes
print_nodes
shards=$(kv status --json | jq -e '.split_advice[0].shards') || fail "kv status does not advise a split"
phase "split into $shards shards" 70 kv keyspace alter default --shards "$shards"
phase "nine nodes" 12 sleep 10
print_nodes
phase "scrub on all nodes" 40 kv scrub
phase "three nodes are drained" 40 drain_nodes

kv export "$work/found.tsv" >/dev/null 2>&1 || fail "the export failed"
grep '^record-' "$work/found.tsv" | sort | cmp -s - "$work/records.tsv" || fail "the imported records have changed"
echo "all $keys records are intact"
