#!/usr/bin/env bash
# Compares Meridian with etcd and Redis. Each runs three fsynced replicas on this machine's loopback interface.
#
#     benches/compare.sh BIN_DIR [FLAG...]
#
# BIN_DIR holds release builds of kv, kv-node and kv-bench. The flags go to `kv-bench compare`, for example `--in-flight 64,256` or
# `--workloads put --value-bytes 1024,16384`. Redis runs with `appendfsync always`, and each put waits for both replicas (`WAIT 2`).
# The first run installs Redis and unpacks etcd, both from Debian's packages. Set ETCD to use another etcd binary.
set -euo pipefail
# shellcheck source=benches/servers.sh
source "$(dirname "${BASH_SOURCE[0]}")/servers.sh" "${1:?usage: compare.sh BIN_DIR [FLAG...]}"

etcd_binary=$(find_etcd)
# Addresses of this run, so that the default ports are free.
net=127.79.$((RANDOM % 250 + 1))

start_meridian "z:$net.1" "z:$net.2" "z:$net.3"
start_redis "$net.1" "$net.2" "$net.3"

# A new cluster elects the leaders of its first keyspace before its feature level lets them gather, and moves them after about 20 s.
is_gathered() { [[ $("$bin/kv" --endpoints "$net.1:7400" status) == *" 5 of 5 "* ]]; }
await n1 is_gathered

etcd=kind=etcd
for i in 1 2 3; do
    set_etcd_flags "$i" "$net.1" "$net.2" "$net.3"
    start "e$i" "$etcd_binary" "${etcd_flags[@]}"
    etcd+=",addr=$net.$i:2379,pid=$!"
done
for i in 1 2 3; do await "e$i" curl --fail --max-time 2 --noproxy '*' "http://$net.$i:2379/health"; done

"$bin/kv-bench" compare --store "$meridian" --store "$etcd" --store "$redis" "${@:2}"
