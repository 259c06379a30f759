#!/usr/bin/env bash
# Checks three zones whose disks and outboxes run full. Splits, drains and restores are rejected, pause, resume and are cancelled while another
# keyspace accepts writes. The lag stays true after an outbox has overflowed. Needs root for the small file systems, and 1.3 GiB of memory.
#
#     chaos/e2e/space-check.sh DIRECTORY_OF_THE_BINARIES
set -euo pipefail
[[ -n ${OWN_MOUNTS:-} ]] || OWN_MOUNTS=1 exec unshare --mount "$0" "$@"
check=space
# shellcheck source=chaos/e2e/own-sites.sh
source "$(dirname "${BASH_SOURCE[0]}")/own-sites.sh"
export XDG_STATE_HOME=$work/state

# On 320 MiB, copying pauses below 160 MiB, puts fail below 112 MiB, all writes below 72 MiB, and the reserve is 40 MiB.
disks=$(mktemp -d)
trap 'code=$?; umount --lazy "$disks"/n*; rm -r "$disks"; (exit "$code") && finish || finish' EXIT
for node in n1 n2 n3 n4; do
    mkdir "$disks/$node"
    mount -t tmpfs -o size=320m none "$disks/$node"
done
printf '[bounds]\noutbox_bytes_max = 1048576\nwatch_bytes = 0\n' >"$work/node.toml"

free_mib() { df --output=avail -m "$disks/$1" | tail -n 1; }
has_free_mib() { (($(free_mib "$1") >= $2)); }
has_less_than_mib() { (($(free_mib "$1") < $2)); }
unfill() { rm -f "$disks"/n*/filler; }
fill() { fallocate --length "$(($(free_mib "$1") - $2))M" "$disks/$1/filler"; } # a node, and the MiB to leave free

# Nodes measure their disks twice per second, and no command shows the result. A copy that is accepted earlier pauses indefinitely.
fill_and_await() { fill "$@" && sleep 1; }

load() { # a keyspace, the number of keys, and the size of a value
    head -c "$(($2 * $3 * 3 / 4))" /dev/urandom | base64 --wrap "$3" | awk '{ printf "{\"key\":\"k%d\",\"value\":\"%s\"}\n", NR, $0 }' >"$work/keys.jsonl"
    kv --zone z1 --keyspace "$1" import "$work/keys.jsonl" >/dev/null
}

found 3
kv keyspace create pages --mode snapshot --home z1 --shards 1 --interval 1h >/dev/null
kv lag --wait 60s >/dev/null
prints mirrors_not_checked --json lag
for zone in z2 z3; do kv fault block z1 "$zone" >/dev/null; done
kv --zone z1 --keyspace pages put front page >/dev/null
refused "mirror of keyspace pages" --keyspace pages lag --wait 2s
kv fault heal >/dev/null
kv lag --wait 60s >/dev/null
prints page --zone z2 --keyspace pages get front --level eventual
say "kv lag --wait covers the mirrors"

# The control group's leader must reach every node, or kv node settle would wait for that instead.
kv node settle >/dev/null 2>&1
leader=$(kv --json status | grep -o '"control_leader":"n.' | sed -n '1s/.*n//p')
from=$((leader % 3 + 1))
to=$((from % 3 + 1))
kv keyspace create backlog --shards 1 --zones "z$from,z$to" >/dev/null
kv lag --wait 60s >/dev/null
# Replication would be relayed around a blocked link.
kv fault bandwidth "z$from" "z$to" 1mbit >/dev/null
for n in $(seq 60); do
    value=$(head -c 75000 /dev/urandom | base64 --wrap 0)
    "$bin/kv" --endpoints "$net.$from:7400" --keyspace backlog put "k$n" "$value" >/dev/null
done
touch "$work/writes"
while [[ -e $work/writes ]]; do
    "$bin/kv" --endpoints "$net.$from:7400" --keyspace backlog put key "$value" >/dev/null
    sleep 0.1
done &
writer=$!
sleep 1
refused "still stored on a single disk" node settle --wait 10s
stop_writing
kv fault heal >/dev/null
kv node settle >/dev/null 2>&1
kv keyspace delete backlog --yes >/dev/null
say "kv node settle waits for writes that an outbox has dropped"

kv keyspace create big --mode sync --shards 1 >/dev/null
load big 400 100000
# A copy would share the values that a node has written since its start.
for i in 1 2 3; do burn "$i" && start "n$i" --cluster "$work/cluster.toml"; done
eventually kv health
kv backup create "$work/backups" --keyspace big >/dev/null
fill_and_await n2 180
eventually refused "node n2 has" restore "$work/backups" --keyspace big --as copy
refused "node n2 has" keyspace alter big --shards 3
unfill
join 4 z3 1
kv node settle >/dev/null
fill_and_await n4 162
eventually refused "node n4 has" node drain n3
unfill
say "a split, a restore and a drain that do not fit are rejected"

# A slow link leaves time to fill the disk during the copy.
split_slowly() {
    kv fault bandwidth z1 z2 40mbit >/dev/null
    kv fault bandwidth z1 z3 40mbit >/dev/null
    kv fault bandwidth z2 z3 40mbit >/dev/null
    eventually kv keyspace alter big --shards 3 --no-wait
}

split_slowly
fill n2 170
refused "copying data to node n2 is paused" keyspace alter big --shards 3 --wait 15s
prints "copying data to node n2 is paused" status
kv --zone z2 put during split >/dev/null
unfill
for node in n1 n2 n3 n4; do fill "$node" 20; done
eventually refused "disk space" put full disk
before=$(free_mib n1)
kv keyspace alter big --cancel >/dev/null
eventually has_free_mib n1 $((before + 5))
unfill
eventually kv put after cancel
say "a split pauses, and cancelling it on full disks frees its space"

split_slowly
fill n2 150
eventually prints "copying data to node n2 is paused" status
unfill
kv fault heal >/dev/null
kv keyspace alter big --shards 3 >/dev/null
[[ $(kv --keyspace big scan --keys-only --limit 1000 | wc -l) -eq 400 ]]
say "a paused split resumes and finishes"

fill n2 150
eventually prints "copying data to node n2 is paused" status
kv restore "$work/backups" --keyspace big --as copy --skip-space-check >"$work/restore.log" 2>&1 &
restore=$!
eventually grep "copying data to node n2 is paused" "$work/restore.log"
kv --zone z2 put during restore >/dev/null
unfill
wait "$restore"
say "a restore pauses and resumes"
