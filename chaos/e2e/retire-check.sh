#!/usr/bin/env bash
# Follows docs/operations/lost-zone.md on three zones. One loses its disk and is restarted empty. Then it is partitioned while `kv` still reaches it
# first, and is retired while clients write in the others. Its old disk serves nobody, and the zone is rebuilt with every keyspace.
#
#     chaos/e2e/retire-check.sh FOLDER_OF_THE_PROGRAMS
set -euo pipefail
check=retire
source "$(dirname "${BASH_SOURCE[0]}")/own-sites.sh"

found 3
kv keyspace create orders --mode sync >/dev/null
kv keyspace create pages --mode snapshot --home z1 >/dev/null
for i in $(seq 20); do kv put "before/$i" "$i" >/dev/null; done
kv delete before/20 >/dev/null
kv --keyspace pages --forward put front page >/dev/null
kv mirror now pages >/dev/null
eventually kv lag --wait 20s
for zone in z1 z2 z3; do refused "zone $zone is still running" zone retire "$zone"; done
kv --keyspace orders put first order >/dev/null
say "three zones, one of them is to go"

burn 3
eventually kv --zone z1 --keyspace orders put second order
rm -r "${work:?}/n3"
start n3 --cluster "$work/cluster.toml"
eventually kv --zone z3 --keyspace orders get second
eventually kv --zone z3 get before/19
kv failover pages --to z3 >/dev/null
kv mirror now pages >/dev/null
say "restarted with an empty disk, it has its async and sync keyspaces again"

write_at 1 during
kv fault block z3 z1 >/dev/null
kv fault block z3 z2 >/dev/null
survivors=$KV_ENDPOINTS
KV_ENDPOINTS=$net.3:7400
refused 'kv promote pages' zone retire z3 --force
prints 'until they catch up: n3' promote pages --zone z1 --force
refused 'kv divergence pages --give-up' zone retire z3 --force
kv divergence pages --give-up >/dev/null
refused 'kv keyspace alter orders --mode snapshot --home z1 --zones z1,z2' zone retire z3 --force
prints 'until they catch up: n3' keyspace alter orders --mode snapshot --home z1 --zones z1,z2
say "pages has another home, orders leaves the zone"
eventually kv zone retire z3 --no-wait
kv zone retire z3 --wait 2m
kv node settle --wait 1m >/dev/null
say "retired"
burn 3
KV_ENDPOINTS=$survivors
kv fault heal >/dev/null
stop_writing
kv lag --wait 20s >/dev/null
kv digest --wait 20s >/dev/null
has_all_written z2
[[ $(kv get before/19) == 19 ]]
for _ in 1 2; do kv --zone z1 --session "$work/session" scan --level session >/dev/null; done
kv backup create "$work/backup" >/dev/null
kv status
eventually kv health

start n3 --cluster "$work/cluster.toml"
eventually grep -q 'was removed from the cluster' "$work/n3.log"
say "its old disk serves nobody"
burn 3

kv zone add z3 >/dev/null
join 4 z3 1
kv keyspace alter default --zones z1,z2,z3 >/dev/null
kv keyspace alter pages --zones z1,z2,z3 >/dev/null
kv failover pages --to z3 >/dev/null
kv keyspace alter orders --mode sync --zones z1,z2,z3 >/dev/null
[[ $(kv keyspace list | grep -c -e '--zones z1,z2,z3') == 3 ]]
[[ $(kv --zone z3 --keyspace orders get second) == order ]]
kv digest --wait 30s >/dev/null
has_all_written z3
say "the zone is there again, in another place, with every keyspace"

prints 'two zones can grant the same lock' keyspace alter orders --mode async
burn 2
burn 4
eventually refused 'the control group has no quorum' zone add z4
say "without a quorum, commands report that"
echo "retire: ok"
