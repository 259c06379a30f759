#!/usr/bin/env bash
# Two sites and a witness: each site in turn is killed for good while a client writes in the other, is retired, and is built anew. All that
# was acknowledged is there in the end, on machines of which none was there in the beginning.
#
#     chaos/e2e/witness-check.sh FOLDER_OF_THE_PROGRAMS
set -euo pipefail
check=witness
source "$(dirname "${BASH_SOURCE[0]}")/own-sites.sh"

found 2
kv zone add w --witness >/dev/null
join 3 w 1
refused 'witness' keyspace create other --zones z1,z2,w
kv keyspace create pages --mode snapshot --home z1 >/dev/null
kv --keyspace pages --forward put front page >/dev/null

lose() { # a zone and its node; the other zone and its node; the node that comes
    local zone=$1 node=$2 other=$3 survivor=$4 next=$5
    kv node settle >/dev/null
    write_at "$survivor" "without-$zone"
    burn "$node"
    kv promote pages --zone "$other" --force >/dev/null
    kv divergence pages --give-up >/dev/null
    eventually kv zone retire "$zone"
    eventually kv health
    kv zone add "$zone" >/dev/null
    join "$next" "$zone" "$survivor"
    for keyspace in default pages; do kv keyspace alter "$keyspace" --zones z1,z2 >/dev/null; done
    stop_writing
    kv digest --wait 30s >/dev/null
    say "$zone was lost, retired and built anew"
}
lose z1 1 z2 2 4
lose z2 2 z1 4 5

has_all_written z2
[[ $(kv --zone z2 --keyspace pages get front --level eventual) == page ]]
echo "witness: ok"
