#!/usr/bin/env bash
# Makes the archive of a data directory that `node/tests/real/released_data.rs` opens.
#
#     make.sh BIN_DIR IP ARCHIVE
#
# BIN_DIR has `kv` and `kv-node` of a release, and IP is an unused loopback address. An archive is named after the commit of its
# release, and is never made again. New kinds of records are added here, so an older archive lacks them.
set -euo pipefail
bin=$(realpath "${1:?usage: make.sh BIN_DIR IP ARCHIVE}")
ip=${2:?usage: make.sh BIN_DIR IP ARCHIVE}
archive=$(realpath "${3:?usage: make.sh BIN_DIR IP ARCHIVE}")
[[ ! -e $archive ]] || { echo "$archive exists, and released data must not change" >&2; exit 1; }

work=$(mktemp -d)
pid=
trap '[[ -z $pid ]] || kill -KILL "$pid"; rm -rf "$work"' EXIT
cd "$work"
for name in $(compgen -e KV_); do unset "$name"; done
export PATH=$bin:$PATH XDG_CONFIG_HOME=$work XDG_STATE_HOME=$work KV_ENDPOINTS=$ip:7400 KV_TIMEOUT=30s

start() {
    : >ready
    kv-node --cluster cluster.toml --node n1 --data data --core-threads 2 >ready 2>>log &
    pid=$!
    until grep -q ^READY ready; do
        kill -0 "$pid" || { cat log >&2; exit 1; }
        sleep 0.1
    done
}

stop() {
    kill "$1" "$pid"
    wait "$pid" || true
    pid=
}

cat >cluster.toml <<END
cluster = "test"
[[zone]]
name = "a"
[[node]]
name = "n1"
id = 1
zone = "a"
addr = "$ip:7400"
peer_addr = "$ip:7401"
END

start
kv put plain old
kv put plain value --overwrite
kv put deleted value
kv delete deleted
kv put expiring value --ttl 36500d
head -c 200000 /dev/zero | tr '\0' z | kv put large -
kv counter add counter 40
kv map put map city Rome plan free
kv set add set red green
kv sorted-set add ranking ada 2.5 bob 1
kv list push list a b c
seq -f 'f%g x' 600 | xargs kv map put indexed
echo '{"then":[{"put":"txn/1","value":"1"},{"put":"txn/2","value":"2"}]}' | kv txn -
kv keyspace create sessions --conflicts newest --shards 1
for number in 1 2 3 4; do kv -k sessions put "session/$number" "$number"; done
kv keyspace alter sessions --shards 2 --wait 2m
kv role create clerk
kv keyspace create orders --hash-tags --max-size 1MiB
echo '{"then":[{"put":"{ada}/order","value":"1"},{"put":"{ada}/total","value":"2"}]}' | kv -k orders txn -

# The restart moves the records above into tables. Those below stay in the WAL of a killed node.
stop -TERM
start
kv counter add counter 2
kv put unflushed value
stop -KILL

rm -f data/store/LOG*
tar -C data -c --sort=name --owner=0 --group=0 --numeric-owner . | zstd -19 -o "$archive"
