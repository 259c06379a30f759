#!/usr/bin/env bash
# Runs redis-benchmark against one node of a three-node zone, and against a Redis with two replicas, in turn.
#
#     benches/redis-protocol.sh BIN_DIR [FLAG...]
#
# BIN_DIR holds release builds of kv, kv-node and kv-bench. The flags go to redis-benchmark, for example `-P 1` or `-t set -d 16384`.
# Redis runs with `appendfsync always`, and does not wait for its replicas. ROUNDS is the number of measurements of each store (3).
set -euo pipefail
# shellcheck source=benches/servers.sh
source "$(dirname "${BASH_SOURCE[0]}")/servers.sh" "${1:?usage: redis-protocol.sh BIN_DIR [FLAG...]}"

net=127.79.$((RANDOM % 250 + 1))
start_meridian "z:$net.1" "z:$net.2" "z:$net.3"
start_redis "$net.1" "$net.2" "$net.3"

# rates PORT FLAG...: prints each command with its rate per second.
rates() {
    redis-benchmark -h "$net.1" -p "$1" --csv -t set,get,incr -r 100000 -d 100 -P 16 "${@:2}" | awk -F '"' 'NR > 1 { print $2, $4 }'
}

echo '| command | Meridian per second | Redis per second | ratio |'
echo '|---|--:|--:|--:|'
for _ in $(seq "${ROUNDS:-3}"); do
    rates 7403 "${@:2}" >"$work/meridian-rates"
    rates 6379 "${@:2}" >"$work/redis-rates"
    paste "$work/meridian-rates" "$work/redis-rates" | awk '{ printf "| %s | %.0f | %.0f | %.2f |\n", $1, $2, $4, $2 / $4 }'
done | sort
