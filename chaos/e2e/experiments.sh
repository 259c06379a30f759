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
# The output of the failed runs. It is printed last, because CI shows only the end.
failures=()

# try ARGUMENT...: runs kv-chaos, and prints one line about the outcome.
try() {
    local began=$SECONDS said untried
    if said=$("$bin/kv-chaos" "$@" 2>&1); then
        untried=$(awk '/^  not tried/ { print $3 }' <<<"$said" | sort -u | paste -s -d ' ')
        echo "held    $((SECONDS - began)) s  $*${untried:+  (not tried: $untried)}"
    else
        failures+=("$said"$'\n'"FAILED with exit code $?: kv-chaos $*")
    fi
}

for name in $names; do try run "$name" --seeds "$seeds"; done
for name in $real; do try run "$name" --on local; done
# A cache keeps its bound through a cut and a restart.
try cache --keys 100 --seconds 4
# Redis commands take effect at most once through leader kills and partitions.
try redis --kills 4 --partitions 2
# The commands whose full runs take minutes, briefly.
try local --kills 2 --every-ms 1500 --writers 4
try bank --minutes 0.15 --kill-every 3 --clients 8
try locks --acquisitions 30 --contenders 4
try watch --changes 3000 --leader-changes 2 --drops 4 --writers 16
try modes --operations 5 --seconds 1
if ((${#failures[@]})); then
    printf '%s\n' "${failures[@]}"
    exit 1
fi
