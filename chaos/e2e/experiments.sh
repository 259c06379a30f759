#!/usr/bin/env bash
# Makes the experiments that come with kv-chaos: each on the simulator with a few seeds, and some on real processes.
#
#     chaos/e2e/experiments.sh FOLDER_OF_THE_PROGRAMS
#
# SEEDS: how many (3). REAL: which on real processes (bank-cut leader-killed); "all" for every one that can be. Beside each stands what
# the mode promises and this run did not try.
set -euo pipefail

bin=$1
seeds=${SEEDS:-3}
real=${REAL:-bank-cut leader-killed}
names=$("$bin/kv-chaos" run | awk '!/--on local/ { print $1 }')
# Wrong clocks, full disks and promotions are the simulator's.
[[ $real != all ]] || real=$(grep -v -x -e clocks -e full-disk -e slow-disk -e home-lost <<<"$names")
failed=()

try() {
    local began=$SECONDS said untried
    if said=$("$bin/kv-chaos" run "$@" 2>&1); then
        untried=$(awk '/^  not tried/ { print $3 }' <<<"$said" | sort -u | paste -s -d ' ')
        echo "held    $((SECONDS - began)) s  $*${untried:+  (not tried: $untried)}"
    else
        echo "$said"
        echo "FAILED  $*"
        failed+=("$1")
    fi
}

for name in $names; do try "$name" --seeds "$seeds"; done
for name in $real; do try "$name" --on local; done
# A cache keeps its bound through a cut and a restart.
"$bin/kv-chaos" cache --keys 100 --seconds 4 || failed+=(cache)
# Redis commands take effect at most once through leader kills and partitions.
"$bin/kv-chaos" redis --kills 4 --partitions 2 || failed+=(redis)
# The commands whose full runs take minutes, briefly.
"$bin/kv-chaos" local --kills 2 --every-ms 1500 --writers 4 || failed+=(local)
"$bin/kv-chaos" bank --minutes 0.15 --kill-every 3 --clients 8 || failed+=(bank)
"$bin/kv-chaos" locks --acquisitions 30 --contenders 4 || failed+=(locks)
"$bin/kv-chaos" watch --changes 3000 --leader-changes 2 --drops 4 --writers 16 || failed+=(watch)
"$bin/kv-chaos" modes --operations 5 --seconds 1 || failed+=(modes)
if ((${#failed[@]})); then
    echo "failed: ${failed[*]}"
    exit 1
fi
