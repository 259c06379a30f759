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

"$benches/../deploy/prerequisites.sh" redis-server >&2
redis-server --version >&2
etcd_binary=$(find_etcd)
# Addresses of this run, so that the default ports are free.
net=127.79.$((RANDOM % 250 + 1))

start_meridian "z:$net.1" "z:$net.2" "z:$net.3"

etcd=kind=etcd
redis=kind=redis,addr=$net.1:6379,wait=2
for i in 1 2 3; do
    set_etcd_flags "$i" "$net.1" "$net.2" "$net.3"
    start "e$i" "$etcd_binary" "${etcd_flags[@]}"
    etcd+=",addr=$net.$i:2379,pid=$!"

    mkdir "$work/r$i"
    replica_flags=()
    ((i == 1)) || replica_flags=(--replicaof "$net.1" 6379)
    start "r$i" redis-server --bind "$net.$i" --port 6379 --dir "$work/r$i" --save '' --appendonly yes --appendfsync always \
        --protected-mode no --repl-diskless-sync-delay 0 "${replica_flags[@]}"
    redis+=",pid=$!"
done

redis_replicas_are_online() { [[ $(redis-cli -h "$net.1" info replication | grep -c state=online) == 2 ]]; }
await r1 redis_replicas_are_online
for i in 1 2 3; do await "e$i" curl --fail --max-time 2 --noproxy '*' "http://$net.$i:2379/health"; done

"$bin/kv-bench" compare --store "$meridian" --store "$etcd" --store "$redis" "${@:2}"
