#!/usr/bin/env bash
# Checks on real processes that a zone of four nodes repairs itself under load, without an operator and without losing a write:
# it replaces a dead node, and rebuilds two nodes that are damaged at the same time.
set -euo pipefail

: "${1:?usage: repair-check.sh BIN_DIR}"
records=1000
check=repair
hosts="1 2 3 4"
# shellcheck source=chaos/e2e/own-sites.sh
source "$(dirname "${BASH_SOURCE[0]}")/own-sites.sh"
"$(dirname "${BASH_SOURCE[0]}")/../../deploy/prerequisites.sh" python3

fail() {
    kv status >&2 || true
    echo "repair: $*" >&2
    exit 1
}

# wait_until DESCRIPTION COMMAND...: polls until the command succeeds, for at most two minutes.
wait_until() {
    eventually "${@:2}" || fail "timed out waiting until $1"
    say "$1"
}

status_shows() { [[ $(kv status) == *"$1"* ]]; }

# damage FILE...: inverts ten bytes of each file. All are opened first, because a node that finds damage discards its files.
damage() {
    python3 - "$@" <<'PYTHON'
import os, sys

for file in [os.open(path, os.O_RDWR) for path in sys.argv[1:]]:
    size = os.fstat(file).st_size
    for offset in {size * percent // 100 for percent in range(5, 100, 10)}:
        os.pwrite(file, bytes(byte ^ 255 for byte in os.pread(file, 1, offset)), offset)
PYTHON
}

# A node whose rebuild has waited a minute for that of another node repairs its values in place.
is_repaired() { grep -q -e "the rebuild is complete" -e "repaired a damaged value" "$work/$1.log"; }

is_rebuilt() { grep -q "the rebuild is complete" "$work/$1.log"; }

check_records() {
    rm -f "$work/found.tsv"
    kv --keyspace load export "$work/found.tsv" >/dev/null 2>&1 || fail "the export failed"
    diff <(grep '^set-' "$work/found.tsv" | sort) <(sort "$work/records.tsv") >/dev/null || fail "the imported records have changed"
}

printf '[scrub]\ninterval_ms = 5000\n' >"$work/node.toml"
found 4 a
say "four nodes are healthy"
kv keyspace create load --shards 8 >/dev/null
for n in $(seq "$records"); do printf 'set-%d\t%d\n' "$n" "$n"; done >"$work/records.tsv"
# These values are large enough to be stored in value files.
for n in $(seq 16); do printf 'set-large-%d\t%0300000d\n' "$n" "$n"; done >>"$work/records.tsv"
kv --keyspace load import "$work/records.tsv" >/dev/null
[[ $(kv node dead-after --json) == '{"dead_after_ms":600000}' ]] || fail "the default timeout is not ten minutes"
! kv node dead-after 1s 2>/dev/null || fail "a timeout of one second was accepted"
! kv node hold n9 --for 1h 2>/dev/null || fail "a hold of an unknown node was accepted"
! kv node hold n1 --for 31d 2>/dev/null || fail "a hold of 31 days was accepted"
start_load 16 5

kv node dead-after 5s
kv node drain n4 --for-restart
[[ $(kv node list) == *"member, held"* ]] || fail "the restart got no hold"
burn 4
wait_until "status reports the hold" status_shows "under maintenance"
kv node hold n4 --end 2>/dev/null
wait_until "the dead node is replaced" status_shows "All its replicas have been replaced"
kv node settle --wait 1m
[[ $(kv node list --json | grep -c '"missing":0') == 4 ]] || fail "some replicas are missing"

# Every shard has three replicas again, so the zone survives another failure.
burn 3
check_records
wait_until "status reports that no spare node is left" status_shows "Zone a has no spare node"
start n3 --cluster "$work/cluster.toml"
start n4 --cluster "$work/cluster.toml"
wait_until "both nodes are back in service" status_shows "The cluster is healthy"
kv node settle --wait 1m

kv scrub
# The restart of n3 has flushed its records to tables. Some records and values belong to replicas that have moved away and are never
# read again, so each file is damaged in several places.
damage "$work"/n3/store/*.sst "$work/n1/store/values/000000.values"
wait_until "the node with damaged tables is rebuilt" is_rebuilt n3
wait_until "the node with damaged values is repaired" is_repaired n1
wait_until "the cluster is healthy" status_shows "The cluster is healthy"
kv node settle --wait 1m >/dev/null
kv scrub

stop_load || fail "the clients observed an anomaly"
check_records
say "all records are intact"
