#!/usr/bin/env bash
# A zone grows from one node to three to six and shrinks back to one that was not there at first, on real processes, while 64 clients
# read and write; on the way three disks are replaced one after the other, and every node moves to another address. Every answer is
# judged.
#
#     chaos/e2e/members-check.sh FOLDER_OF_THE_PROGRAMS
#
# CLIENTS: how many (64). SHARDS: of the keyspace (32).
set -euo pipefail

clients=${CLIENTS:-64}
shards=${SHARDS:-32}
check=members
# Whichever is there answers.
hosts="1 2 3 4 5 6 11 12 13 14 15 16"
# shellcheck source=chaos/e2e/own-sites.sh
source "$(dirname "${BASH_SOURCE[0]}")/own-sites.sh"

join() {
    local node=$1 host=$2
    kv node add "$node" --in a --addr "$host:7400" --peer-addr "$host:7401" >/dev/null
    start "$node" --join "$net.1:7401"
}

# Where it listens then, nobody looks for it yet.
move() {
    local node=n$1 file=$work/n$1/cluster.toml as=(--join "$net.1:7401")
    [[ -e $file ]] || { file=$work/cluster.toml; as=(--cluster "$file"); }
    kill "${pids[$node]}"
    wait "${pids[$node]}" || true
    sed -i "s/$net\.$1:/$net.1$1:/" "$file"
    start "$node" "${as[@]}"
    kv node address "$node" --addr "$net.1$1:7400" --peer-addr "$net.1$1:7401" >/dev/null
    eventually kv health
}

# An empty disk under the same name, as soon as the last one is whole.
replace() {
    local node=$1 through=$2
    burn "${node#n}"
    rm -r "${work:?}/$node"
    start "$node" --join "$net.$through:7401"
    kv node settle --wait 2m >/dev/null
}

leave() {
    kv node drain "$1" >/dev/null
    kv node remove "$1" >/dev/null
    kill "${pids[$1]}"
    unset "pids[$1]"
}

found 1 a
kv keyspace create load --shards "$shards" >/dev/null
for n in $(seq 1000); do printf 'set-%d\t%d\n' "$n" "$n"; done >"$work/records.tsv"
kv --keyspace load import "$work/records.tsv" >/dev/null
start_load "$clients" 10
say "one node"

join n2 "$net.2"
join n3 "$net.3"
kv node settle >/dev/null
say "three nodes"

replace n3 1
replace n2 1
replace n1 2
say "every disk replaced"

for n in 4 5 6; do join "n$n" "$net.$n"; done
kv node settle
say "six nodes"

for n in 1 2 3 4 5 6; do move "$n"; done
say "every node at another address"

for n in 1 2 3; do leave "n$n"; done
say "three nodes, none of which was there at first"
for n in 5 6; do leave "n$n"; done
kv node list
say "one node"

stop_load
kv --keyspace load export "$work/all.tsv" >/dev/null
found=$(grep -c '^set-' "$work/all.tsv")
[[ $found -eq 1000 ]] || { echo "members: $found of 1000 records are there" >&2; exit 1; }
say "everything acknowledged is there"
