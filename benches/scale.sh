#!/usr/bin/env bash
# Loads a keyspace of each size into one node with a memory limit of 4 GiB, and measures gets, puts and a restart.
#
#     benches/scale.sh BIN_DIR KEYS...
#
# BIN_DIR holds release builds of kv, kv-node and kv-bench. KEYS are the sizes. The page cache is not limited.
# With PERF_DIR, a profile of the gets at each size is recorded in that directory.
set -euo pipefail
: "${2:?usage: scale.sh BIN_DIR KEYS...}"
# shellcheck source=benches/servers.sh
source "$(dirname "${BASH_SOURCE[0]}")/servers.sh" "$1"
"$benches/../deploy/prerequisites.sh" redis-server >&2

host=127.79.$((RANDOM % 250 + 1)).1
printf 'memory_limit_bytes = %d\nredis_databases = ["data"]\n' $((4 << 30)) >"$work/node.toml"
node_flags=(--config "$work/node.toml")
start_meridian "z:$host"

kv() { "$bin/kv" --endpoints "$host:7400" "$@" >&2; }

# import_keys KEYS: creates the keyspace with random values of 100 bytes, under the names that redis-benchmark uses.
import_keys() {
    head -c $(($1 * 75)) /dev/urandom | base64 --wrap 100 | awk '{ printf "key:%012d\t%s\n", NR - 1, $0 }' |
        kv import --create -k data --sort-dir "$work" --format tsv --header no -
}

written_mib() { awk '/^wchar/ { printf "%.0f", $2 / 1048576 }' "/proc/${node_pids[1]}/io"; }

await_compactions() {
    local before=-10
    while (($(written_mib) - before > 2)); do
        before=$(written_mib)
        sleep 5
    done
}

# rates COMMAND KEYS REQUESTS: prints the requests per second of three rounds, in ascending order.
rates() {
    for _ in 1 2 3; do
        redis-benchmark -h "$host" -p 7403 --csv -t "$1" -r "$2" -n "$3" -d 100 -c 4 -P 16
    done | awk -F '"' '$4 + 0 > 0 { printf "%.0f\n", $4 }' | sort -n | paste -s -d ' '
}

# serves_keys KEYS: succeeds if the node counts that many keys, and returns the last one.
serves_keys() {
    local value
    value=$(redis-cli -h "$host" -p 7403 get "$(printf 'key:%012d' $(($1 - 1)))")
    [[ ${#value} == 100 && $(redis-cli -h "$host" -p 7403 dbsize) == "$1" ]]
}

for keys in "${@:2}"; do
    import_keys "$keys"
    await_compactions
    echo "$keys keys: $(written_mib) MiB written since the node started"

    # The loaded tables are not in the block cache yet.
    cold_gets=$(rates get "$keys" 300000)
    gets=$(rates get "$keys" 300000)
    if [[ -n ${PERF_DIR:-} ]]; then
        perf record -q -e cpu-clock -F 999 -p "${node_pids[1]}" -o "$PERF_DIR/gets-$keys.data" -- sleep 5 &
        rates get "$keys" 300000 >/dev/null
        wait $!
    fi
    puts=$(rates set "$keys" 100000)
    echo "$keys keys: $cold_gets cold gets, $gets gets and $puts puts per second"
    print_usage 1 "$keys keys"

    kill_node 1
    started_ms=$(date +%s%3N)
    restart_node 1 "$host"
    await n1 serves_keys "$keys"
    echo "$keys keys: serving $(($(date +%s%3N) - started_ms)) ms after a restart"
    kv keyspace delete data --yes
done
