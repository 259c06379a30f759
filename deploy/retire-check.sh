#!/usr/bin/env bash
# A site burns down: of three zones one is killed for good while clients write in the others, and is retired. What is kept for it goes, its
# name comes back in another place, and its old disks serve nobody.
#
#     deploy/retire-check.sh FOLDER_OF_THE_PROGRAMS
set -euo pipefail
check=retire
source "$(dirname "${BASH_SOURCE[0]}")/own-sites.sh"

found 3
kv keyspace create orders --mode sync >/dev/null
kv keyspace create pages --mode snapshot --home z3 >/dev/null
for i in $(seq 20); do kv put "before/$i" "$i" >/dev/null; done
kv delete before/20 >/dev/null
kv --keyspace pages --forward put front page >/dev/null
kv mirror now pages >/dev/null
eventually kv lag --wait 20s
say "three zones, one of them is to go"

write_at 1 during
burn 3
refused 'kv promote pages' zone retire z3 --force
kv promote pages --zone z1 --force >/dev/null
refused 'kv divergence pages --give-up' zone retire z3 --force
kv divergence pages --give-up >/dev/null
refused 'orders is sync' zone retire z3 --force
kv keyspace alter orders --mode async --zones z1,z2 >/dev/null
say "pages has another home, orders leaves the zone"
kv zone retire z3 --force
say "retired"
stop_writing
kv lag --wait 20s >/dev/null
kv digest --wait 20s >/dev/null
has_all_written z2
[[ $(kv get before/19) == 19 ]]
kv status
eventually kv health

start n3 --cluster "$work/cluster.toml"
eventually grep -q 'was removed from the cluster' "$work/n3.log"
say "its old disk serves nobody"
burn 3

kv zone add z3 >/dev/null
join 4 z3 1
kv keyspace alter default --zones z1,z2,z3 >/dev/null
kv digest --wait 30s >/dev/null
has_all_written z3
say "the zone is there again, in another place"
echo "retire: ok"
