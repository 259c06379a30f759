#!/usr/bin/env bash
# Measures the time, memory and disk space of operational tasks, each on a new cluster of three nodes.
#
#     benches/operations.sh BIN_DIR SCENARIO
#
# footprint     memory and disk use of a node: idle, after an import, and after reading everything
# expiry        memory and disk use before and after keys expire
# idle-shards   CPU use and traffic of idle nodes with 1,600 shards, in each mode
# idle-failover the loss of the node that leads most of 5,000 idle shards
# transfer      export, incremental backup and verification
# feed          a watch that is a million changes and a split behind, while writes continue
# rejoin        a node that missed an import
# flush         FLUSHDB
#
# BIN_DIR holds release builds of kv, kv-node and kv-bench. KEYS, VALUE_BYTES and SHARDS replace a scenario's sizes, and
# LAYOUTS selects among sync:3, async:1, async:3 and snapshot:3, each a mode and a number of zones.
# bulk.sh measures imports, restores, alters, splits and rebuilds.
set -euo pipefail
usage='usage: operations.sh BIN_DIR footprint|expiry|idle-shards|idle-failover|transfer|feed|rejoin|flush'
scenario=${2:-}
[[ $scenario =~ ^(footprint|expiry|idle-shards|idle-failover|transfer|feed|rejoin|flush)$ ]] || { echo "$usage" >&2; exit 2; }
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

cpu_ticks() { awk '{ print $14 + $15 }' "/proc/${node_pids[$1]}/stat"; }

# metric NAME NODE...: prints the sum of a metric over its labels and the given nodes.
metric() {
    local node
    for node in "${@:2}"; do curl --silent --fail --max-time 30 "http://$net.$node:7402/metrics"; done |
        awk -v name="meridian_$1" '$1 == name || index($1, name "{") == 1 { sum += $NF } END { printf "%d", sum }'
}

# start_idle MODE:ZONES SHARDS: starts three nodes with keyspaces of 100 shards, and waits until their leaders have settled.
start_idle() {
    local added home=()
    if [[ $1 == *:1 ]]; then start_one_zone; else start_three_zones; fi
    if [[ $1 == snapshot:* ]]; then home=(--home z1); fi
    # Its groups in one zone could not get a leader after the loss of that zone.
    if [[ $1 == sync:* ]]; then kv keyspace alter default --mode sync >/dev/null; fi
    for ((added = 0; added < $2; added += 100)); do
        kv keyspace create "idle-$added" --mode "${1%:*}" --shards 100 "${home[@]}" >/dev/null
    done
    await n1 kv health
    sleep 45
}

stop_idle() {
    local node
    for node in "$@"; do kill_node "$node"; done
    rm -r "$work"/n[123]
}

# print_idle_cost LABEL NODE...: measures 20 seconds without a scrape, which would cost more than they do.
print_idle_cost() {
    local node bytes started_ms seconds=20 ticks=() percents=()
    bytes=$(metric link_sent_bytes_total "${@:2}")
    started_ms=$(date +%s%3N)
    sleep 2
    for node in "${@:2}"; do ticks[node]=$(cpu_ticks "$node"); done
    sleep "$seconds"
    for node in "${@:2}"; do
        percents+=("$(awk -v ticks=$(($(cpu_ticks "$node") - ticks[node])) -v total=$((seconds * $(getconf CLK_TCK))) \
            'BEGIN { printf "%.1f%%", 100 * ticks / total }')")
    done
    bytes=$((($(metric link_sent_bytes_total "${@:2}") - bytes) * 1000 / ($(date +%s%3N) - started_ms) / ($# - 1)))
    print_usage "$2" "$1: ${percents[*]} of a core, $bytes B/s per node to other zones, $(metric groups_awake "${@:2}") replicas awake"
}

idle_shards() {
    local layout
    for layout in ${LAYOUTS:-sync:3 async:1 async:3 snapshot:3}; do
        start_idle "$layout" "${SHARDS:-1600}"
        print_idle_cost "$layout" 1 2 3
        stop_idle 1 2 3
    done
}

all_are_led() { (($(metric groups_led "${@:2}") >= $1)); }

idle_failover() {
    local layout node victim led groups survivors killed_ms keyspace
    for layout in ${LAYOUTS:-sync:3 async:1}; do
        start_idle "$layout" "${SHARDS:-5000}"
        read -r led victim < <(for node in 1 2 3; do echo "$(metric groups_led "$node") $node"; done | sort -rn)
        mapfile -t survivors < <(seq 3 | grep -vx "$victim")
        groups=$(metric groups_led 1 2 3)
        sleep 2

        killed_ms=$(date +%s%3N)
        kill_node "$victim"
        # The leaders of a keyspace gather on one node, so only some keyspaces have lost theirs.
        for keyspace in 0 100 200 300 400 500; do
            kv --endpoints "$net.${survivors[0]}:7400" --keyspace "idle-$keyspace" put key value >/dev/null
        done
        echo "$layout: n$victim led $led of $groups groups; six puts were served after $(($(date +%s%3N) - killed_ms)) ms"
        await "n${survivors[0]}" all_are_led "$groups" "${survivors[@]}"
        echo "$layout: every group had a leader after $(($(date +%s%3N) - killed_ms)) ms"

        sleep 20
        print_idle_cost "$layout, with n$victim down" "${survivors[@]}"
        stop_idle "${survivors[@]}"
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

feed() {
    local layout revision keys=${KEYS:-1000000} writer
    write_records "$keys" "${VALUE_BYTES:-100}"
    for layout in sync async; do
        start_three_zones
        kv keyspace create feed --mode "$layout" --history 24h >/dev/null
        revision=$(kv --keyspace feed --json watch --prefix record- 2>/dev/null | sed -n 's/.*"revision":"\([^"]*\)".*/\1/p; q')
        timed "$layout: import" kv --keyspace feed import "$work/records.tsv"

        while kv --keyspace feed put other value >/dev/null; do :; done &
        writer=$!
        pids+=("$writer")
        timed "$layout: $keys changes in another zone" catch_up "$revision" "$keys"
        timed "$layout: split" kv keyspace alter feed --shards 15
        timed "$layout: $keys changes after the split" catch_up "$revision" "$keys"
        kv keyspace show feed
        kill "$writer"
        unset 'pids[-1]'
        stop_idle 1 2 3
    done
}

# catch_up REVISION COUNT: reads changes in the third zone, and checks that each has another key.
catch_up() {
    local keys
    keys=$(kv --endpoints "$net.3:7400" --keyspace feed watch --prefix record- --from "$1" --limit "$2" |
        awk '!seen[$1]++ { keys++ } END { print keys }')
    ((keys == $2))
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
