#!/usr/bin/env bash
# Measures the time, memory and disk space of operational tasks, each on a new cluster of three nodes.
#
#     benches/operations.sh BIN_DIR SCENARIO
#
# footprint     memory and disk use of a node: idle, after an import, and after reading everything
# expiry        memory and disk use before and after keys expire
# idle-shards   CPU use of an idle node, by the number of shards
# transfer      export, incremental backup and verification
# rejoin        a node that missed an import
# flush         FLUSHDB
#
# BIN_DIR holds release builds of kv, kv-node and kv-bench. KEYS and VALUE_BYTES replace the size of a scenario's data set.
# bulk.sh measures imports, restores, alters, splits and rebuilds.
set -euo pipefail
usage='usage: operations.sh BIN_DIR footprint|expiry|idle-shards|transfer|rejoin|flush'
scenario=${2:-}
[[ $scenario =~ ^(footprint|expiry|idle-shards|transfer|rejoin|flush)$ ]] || { echo "$usage" >&2; exit 2; }
# shellcheck source=benches/servers.sh
source "$(dirname "${BASH_SOURCE[0]}")/servers.sh" "$1"

net=127.79.$((RANDOM % 250 + 1))
export KV_ENDPOINTS=$net.1:7400

kv() { "$bin/kv" --timeout 60s "$@"; }

start_three_zones() {
    start_meridian "z1:$net.1" "z2:$net.2" "z3:$net.3"
    await n1 kv health
}

start_one_zone() {
    start_meridian "z1:$net.1" "z1:$net.2" "z1:$net.3"
    await n1 kv health
}

# write_records KEYS VALUE_BYTES: writes records with random values to records.tsv.
write_records() {
    head -c $(($1 * $2 * 3 / 4)) /dev/urandom | base64 --wrap "$2" | awk '{ printf "record-%d\t%s\n", NR, $0 }' >"$work/records.tsv"
}

# timed LABEL COMMAND...: runs a command and prints its duration. Its output is printed only if it fails.
timed() {
    local started_ms
    started_ms=$(date +%s%3N)
    "${@:2}" >"$work/output" 2>&1 || { cat "$work/output" >&2; return 1; }
    awk -v label="$1" -v ms=$(($(date +%s%3N) - started_ms)) 'BEGIN { printf "%s: %.1f s\n", label, ms / 1000 }'
}

footprint() {
    start_three_zones
    print_usage 1 "idle"
    write_records "${KEYS:-300000}" "${VALUE_BYTES:-1000}"
    timed "import" kv import "$work/records.tsv"
    print_usage 1 "after the import"
    timed "export" kv export "$work/exported.tsv"
    print_usage 1 "after the export"
}

expiry() {
    local ttl_seconds=100
    "$benches/../deploy/prerequisites.sh" redis-server >&2
    start_three_zones
    print_usage 1 "before the writes"
    timed "writes" redis-benchmark -h "$net.1" -p 7403 -r 100000000 -n "${KEYS:-1000000}" -P 64 -c 16 \
        setex key:__rand_int__ "$ttl_seconds" "$(printf "%0${VALUE_BYTES:-100}d" 0)"
    print_usage 1 "after the writes"
    sleep 360
    print_usage 1 "six minutes later, with $(redis-cli -h "$net.1" -p 7403 dbsize) keys"
}

cpu_ticks() { awk '{ print $14 + $15 }' "/proc/${node_pids[1]}/stat"; }

idle_shards() {
    local added=0 target ticks seconds=10
    start_three_zones
    for target in 0 300 700 1600; do
        for (( ; added < target; added += 100)); do kv keyspace create "idle-$added" --mode async --shards 100 >/dev/null; done
        await n1 kv health
        sleep "$seconds"
        ticks=$(cpu_ticks)
        sleep "$seconds"
        print_usage 1 "$added shards besides the default keyspace, $((($(cpu_ticks) - ticks) * 100 / $(getconf CLK_TCK) / seconds))% of a core"
    done
}

transfer() {
    local keys=${KEYS:-1000000} backup=$work/backup full_kib
    start_three_zones
    write_records "$keys" "${VALUE_BYTES:-100}"
    kv import "$work/records.tsv" >/dev/null
    kv lag --wait 10m >/dev/null
    timed "export" kv export "$work/exported.tsv"
    kv backup create "$backup" >/dev/null
    full_kib=$(du --summarize "$backup" | cut -f 1)
    head -n $((keys / 100)) "$work/records.tsv" | sed 's/^/new-/' >"$work/added.tsv"
    kv import "$work/added.tsv" >/dev/null
    timed "incremental backup after 1% more keys" kv backup create "$backup"
    echo "full backup: $full_kib KiB; incremental backup: $(($(du --summarize "$backup" | cut -f 1) - full_kib)) KiB"
    timed "verify" kv backup verify "$backup"
}

rejoin() {
    start_one_zone
    write_records "${KEYS:-20480}" "${VALUE_BYTES:-16384}"
    kill_node 3
    timed "import with one node down" kv import "$work/records.tsv"
    timed "n3 catches up" restart_and_settle
    print_usage 3 "after catching up"
}

restart_and_settle() {
    restart_node 3 "$net.3"
    kv node settle --wait 10m
}

flush() {
    "$benches/../deploy/prerequisites.sh" redis-server >&2
    start_one_zone
    write_records "${KEYS:-100000}" "${VALUE_BYTES:-100}"
    kv import "$work/records.tsv" >/dev/null
    timed "FLUSHDB" redis-cli -e -h "$net.1" -p 7403 flushdb
    echo "$(redis-cli -h "$net.1" -p 7403 dbsize) keys remain"
}

"${scenario//-/_}"
