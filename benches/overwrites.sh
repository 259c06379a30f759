#!/usr/bin/env bash
# Overwrites a data set of 16 KiB values on one node with a small file system, and prints the range of the space in use. Needs root.
#
#     benches/overwrites.sh BIN_DIR DISK_MIB DATA_MIB SECONDS
#
# BIN_DIR holds release builds of kv, kv-node and kv-bench. Afterwards, all keys are deleted. The exit code is 1 if any put failed.
set -euo pipefail
usage='usage: overwrites.sh BIN_DIR DISK_MIB DATA_MIB SECONDS'
disk_mib=${2:?$usage} data_mib=${3:?$usage} seconds=${4:?$usage}
((EUID == 0)) || { echo "overwrites.sh mounts a file system; run it as root" >&2; exit 2; }
# shellcheck source=benches/servers.sh
source "$(dirname "${BASH_SOURCE[0]}")/servers.sh" "$1"
"$benches/../deploy/prerequisites.sh" e2fsprogs >&2

host=127.79.$((RANDOM % 250 + 1)).1
truncate --size "${disk_mib}M" "$work/disk"
mkfs.ext4 -q -m 0 "$work/disk"
mkdir "$work/n1"
mount -o loop "$work/disk" "$work/n1"
mounts+=("$work/n1")
rmdir "$work/n1/lost+found"
start_meridian "z:$host"

used_mib() { df --block-size=1M --output=used "$work/n1" | awk 'NR == 2 { print $1 }'; }

load=("$bin/kv-bench" compare --store "$meridian" --value-bytes 16384 --keys $((data_mib * 64)) --in-flight 8 --rounds 1)
# kv-bench writes every key before it measures gets.
"${load[@]}" --workloads get --seconds 1 >/dev/null
"${load[@]}" --workloads put --seconds "$seconds" &
puts=$!
while kill -0 "$puts" 2>/dev/null; do
    used_mib
    sleep 1
done | sort -n | awk 'NR == 1 { low = $1 } END { print "during the puts: " low " to " $1 " MiB in use" }'
code=0
wait "$puts" || code=$?

"$bin/kv" --endpoints "$host:7400" delete --all --yes >/dev/null
for waited in 20 40 60; do
    sleep 20
    echo "$waited s after deleting all keys: $(used_mib) MiB in use"
done
exit "$code"
