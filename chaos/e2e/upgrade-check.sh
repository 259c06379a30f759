#!/usr/bin/env bash
# Follows docs/operations/upgrading.md on three zones of three nodes, with WAN delays and under load: upgrades every node, rolls one back
# and upgrades it again, and raises the feature level. The old release's kv writes to a keyspace of each mode throughout. No write may
# fail or be lost, and the history of a sync keyspace must be linearizable.
set -euo pipefail

old_bin=${2:?usage: upgrade-check.sh BIN_DIR OLD_BIN_DIR}
for program in kv kv-node; do
    [[ -x $old_bin/$program ]] || { echo "upgrade: $old_bin/$program does not exist; name the binaries of a release" >&2; exit 2; }
done
records=5000
check=upgrade
hosts="1 2 3 4 5 6 7 8 9"
# shellcheck source=chaos/e2e/own-sites.sh
source "$(dirname "${BASH_SOURCE[0]}")/own-sites.sh"

# Each keyspace is named after its mode. The writers are KEYSPACE:ZONE.
keyspaces=(async sync snapshot)
writers=(async:z1 async:z3 sync:z2 sync:z3 snapshot:z1)

fail() {
    kv status >&2 || true
    echo "upgrade: $*" >&2
    exit 1
}

old_kv() { bin=$old_bin kv "$@"; }

feature_level() { kv status | grep -o -m 1 'feature level [0-9]*'; }

# A node forgets its delays when it restarts.
add_delays() {
    kv fault delay z1 z2 30ms
    kv fault delay z2 z3 50ms
    kv fault delay z1 z3 70ms
} &>"$work/delays.log"

start_old_cluster() {
    local i
    {
        echo "cluster = \"$check\""
        printf '[[zone]]\nname = "%s"\n' z1 z2 z3
        for i in $hosts; do
            printf '[[node]]\nname = "n%d"\nid = %d\nzone = "z%d"\n' "$i" "$i" $(((i - 1) % 3 + 1))
            printf 'addr = "%s:7400"\npeer_addr = "%s:7401"\n' "$net.$i" "$net.$i"
        done
    } >"$work/cluster.toml"

    for i in $hosts; do bin=$old_bin start "n$i" --cluster "$work/cluster.toml"; done
    eventually old_kv health
}

# restart NODE BIN_DIR
restart() {
    kv node drain "$1" --for-restart >/dev/null
    kill "${pids[$1]}"
    wait "${pids[$1]}" || fail "$1 did not stop cleanly"

    bin=$2 start "$1" --cluster "$work/cluster.toml"
    eventually kv health
    add_delays
    say "$1 runs $("$2/kv-node" --version)"
}

# write_until_done KEYSPACE ZONE: appends each acknowledged write to the keyspace's expected records.
write_until_done() {
    local n
    for ((n = 1; ; n++)); do
        old_kv --keyspace "$1" --zone "$2" put "$2-$n" "$n" >/dev/null
        printf '%s\t%d\n' "$2-$n" "$n" >>"$work/$1.tsv"
        [[ ! -e $work/done ]] || break
    done
}

# has_records KEYSPACE ZONE
has_records() {
    rm -f "$work/found.tsv"
    kv --keyspace "$1" --zone "$2" export "$work/found.tsv" --level eventual && diff <(sort "$work/found.tsv") <(sort "$work/$1.tsv")
}

start_old_cluster
old_kv keyspace create load --mode sync >/dev/null
for keyspace in "${keyspaces[@]}"; do
    flags=(--mode "$keyspace")
    [[ $keyspace != snapshot ]] || flags+=(--home z1)
    old_kv keyspace create "$keyspace" "${flags[@]}" >/dev/null
    seq "$records" | sed 's/.*/old-&\t&/' >"$work/$keyspace.tsv"
    old_kv --keyspace "$keyspace" --zone z1 import "$work/$keyspace.tsv" >/dev/null
done
add_delays
old_level=$(feature_level)
say "nine nodes run $("$old_bin/kv-node" --version) at $old_level"

start_load 8 10
for writer in "${writers[@]}"; do
    write_until_done "${writer%:*}" "${writer#*:}" 2>"$work/$writer.log" &
    pids[$writer]=$!
done

for i in $hosts; do restart "n$i" "$bin"; done
restart n1 "$old_bin"
refused n1 upgrade finish || fail "the upgrade was finished although n1 runs the old release"
restart n1 "$bin"

kv upgrade finish
eventually kv health
[[ $(feature_level) != "$old_level" ]] || fail "the cluster is still at $old_level"
# This node opens a store that has records of both levels.
restart n2 "$bin"

stop_load || fail "the clients observed an anomaly"
for writer in "${writers[@]}"; do
    wait "${pids[$writer]}" || fail "a write of $writer failed"
    unset "pids[$writer]"
done

for keyspace in "${keyspaces[@]}"; do
    for zone in z1 z2 z3; do
        eventually has_records "$keyspace" "$zone" || fail "the records of $keyspace in $zone differ from the acknowledged writes"
    done
    say "every zone has the $records old records of $keyspace, and the $(($(wc -l <"$work/$keyspace.tsv") - records)) new ones"
done
kv scrub
