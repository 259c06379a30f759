# shellcheck shell=bash
# Sourced by the benchmark scripts, with the directory of kv, kv-node and kv-bench as its argument. Starts servers, and stops them and
# deletes their data when the script exits. With KEEP=1 the data and logs are kept.

bin=$(realpath "$1")
for program in kv kv-node kv-bench; do
    [[ -x $bin/$program ]] || { echo "$bin/$program does not exist; build it with: make bench-binaries" >&2; exit 2; }
done
benches=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
cache=${MERIDIAN_CACHE:-$HOME/.cache/meridian}/benches
mkdir -p "$cache"
# Not in /tmp, which may be in memory, where fsync costs nothing.
work=$(mktemp -d "$cache/run.XXXX")
pids=()
namespaces=()
# The process id of each Meridian node, by its number.
node_pids=()
# Further flags for every Meridian node.
node_flags=()

# A profile or variable of the user must not point kv at another cluster.
for name in $(compgen -e KV_); do unset "$name"; done
export XDG_CONFIG_HOME=$work XDG_STATE_HOME=$work

clean_up() {
    local code=$? namespace
    if ((${#pids[@]})); then
        { kill -9 "${pids[@]}" && wait "${pids[@]}"; } 2>/dev/null || true
    fi
    for namespace in "${namespaces[@]}"; do ip netns delete "$namespace"; done
    if [[ -n ${KEEP:-} ]]; then echo "data and logs: $work" >&2; else rm -rf "$work"; fi
    exit "$code"
}
trap clean_up EXIT

# start NAME COMMAND...: runs a server in the background, with its output in NAME.log. $! is its process id.
start() {
    "${@:2}" >"$work/$1.log" 2>&1 &
    pids+=($!)
}

# await NAME COMMAND...: repeats a command until it succeeds. After 60 s, fails with the log of server NAME.
await() {
    local deadline=$((SECONDS + 60))
    until "${@:2}" >/dev/null 2>&1; do
        if ((SECONDS > deadline)); then
            echo "$1 did not become ready within 60 s; its log ends with:" >&2
            tail -n 5 "$work/$1.log" >&2
            exit 2
        fi
        sleep 0.1
    done
}

# write_cluster_file ZONE:HOST...: describes one node for each argument, named n1, n2 and so on.
write_cluster_file() {
    local node id=0
    {
        echo 'cluster = "bench"'
        printf '%s\n' "${@%:*}" | sort -u | xargs printf '[[zone]]\nname = "%s"\n'
        for node in "$@"; do
            id=$((id + 1))
            printf '[[node]]\nname = "n%d"\nid = %d\nzone = "%s"\n' "$id" "$id" "${node%:*}"
            printf 'addr = "%s:7400"\npeer_addr = "%s:7401"\nmetrics_addr = "%s:7402"\n' "${node#*:}" "${node#*:}" "${node#*:}"
        done
    } >"$work/cluster.toml"
}

# start_node NUMBER HOST: starts one node of the cluster file. It serves Redis clients on port 7403.
start_node() {
    start "n$1" "$bin/kv-node" --cluster "$work/cluster.toml" --node "n$1" --data "$work/n$1" --core-threads 1 --redis-addr "$2:7403" \
        "${node_flags[@]}"
    node_pids[$1]=$!
}

# kill_node NUMBER: ends a node with SIGKILL.
kill_node() {
    local index
    kill -9 "${node_pids[$1]}"
    wait "${node_pids[$1]}" 2>/dev/null || (($? == 137))
    for index in "${!pids[@]}"; do
        if [[ ${pids[index]} == "${node_pids[$1]}" ]]; then unset 'pids[index]'; fi
    done
}

# restart_node NUMBER HOST: starts a killed node, and waits until it is ready.
restart_node() {
    rm "$work/n$1.log"
    start_node "$1" "$2"
    await "n$1" grep -q ^READY "$work/n$1.log"
}

# print_usage NUMBER LABEL: prints a node's resident memory and the size of its data directory.
print_usage() {
    local memory disk
    memory=$(awk '/^VmRSS/ { printf "%.0f", $2 / 1024 }' "/proc/${node_pids[$1]}/status")
    # Unlike du, find tolerates the files that a compaction deletes meanwhile.
    disk=$(find "$work/n$1" -ignore_readdir_race -type f -printf '%k\n' | awk '{ kib += $1 } END { printf "%.0f", kib / 1024 }')
    echo "$2: $memory MiB of memory, $disk MiB on disk"
}

# start_meridian ZONE:HOST...: starts a cluster on loopback, and sets $meridian to its settings for `kv-bench compare --store`.
start_meridian() {
    local node id=0
    write_cluster_file "$@"
    meridian=kind=meridian
    for node in "$@"; do
        id=$((id + 1))
        start_node "$id" "${node#*:}"
        meridian+=",addr=${node#*:}:7400,pid=$!"
    done
    for id in $(seq $#); do await "n$id" grep -q ^READY "$work/n$id.log"; done
}

redis_replicas_are_online() { [[ $(redis-cli -h "$1" info replication | grep -c state=online) == 2 ]]; }

# start_redis PRIMARY REPLICA REPLICA: starts Redis with `appendfsync always` on three hosts, and sets $redis like $meridian.
start_redis() {
    local host replica_flags=()
    "$benches/../deploy/prerequisites.sh" redis-server >&2
    redis-server --version >&2
    redis=kind=redis,addr=$1:6379,wait=2
    for host in "$@"; do
        mkdir "$work/redis-$host"
        start "redis-$host" redis-server --bind "$host" --port 6379 --dir "$work/redis-$host" --save '' --appendonly yes \
            --appendfsync always --protected-mode no --repl-diskless-sync-delay 0 "${replica_flags[@]}"
        redis+=",pid=$!"
        replica_flags=(--replicaof "$1" 6379)
    done
    await "redis-$1" redis_replicas_are_online "$1"
}

# Prints the path of etcd: $ETCD, or else version 3.5 from Debian 13, unpacked into the cache. Debian 12 only has version 3.4.
find_etcd() {
    local etcd=${ETCD:-$cache/etcd/usr/bin/etcd} apt=$work/apt mirror
    if [[ -z ${ETCD:-} && ! -x $etcd ]]; then
        # shellcheck disable=SC2016 # apt-get expands the format.
        mirror=$(apt-get indextargets --no-release-info --format '$(REPO_URI)' | grep -v security | sed -n 1p)
        mkdir -p "$apt"/{lists/partial,archives/partial}
        touch "$apt/status"
        echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror trixie main" >"$apt/sources.list"
        local options=(-q -o "Dir::Etc::sourcelist=$apt/sources.list" -o Dir::Etc::sourceparts=/dev/null
            -o "Dir::State::lists=$apt/lists" -o "Dir::State::status=$apt/status" -o "Dir::Cache=$apt")
        (cd "$apt" && apt-get "${options[@]}" update && apt-get "${options[@]}" download etcd-server &&
            dpkg -x etcd-server_*.deb "$cache/etcd") >&2
    fi
    if ! "$etcd" --version >"$work/etcd-version"; then
        echo "cannot run $etcd; set ETCD to the path of an etcd binary" >&2
        return 2
    fi
    sed -n 1p "$work/etcd-version" >&2
    echo "$etcd"
}

# set_etcd_flags NUMBER HOST1 HOST2 HOST3: sets $etcd_flags to the flags of one member of a new cluster of three.
set_etcd_flags() {
    local host=${*:$1+1:1}
    # shellcheck disable=SC2034 # The scripts that source this file use it.
    etcd_flags=(--name "e$1" --data-dir "$work/e$1" --log-level error --quota-backend-bytes $((8 << 30))
        --listen-client-urls "http://$host:2379" --advertise-client-urls "http://$host:2379"
        --listen-peer-urls "http://$host:2380" --initial-advertise-peer-urls "http://$host:2380"
        --initial-cluster "e1=http://$2:2380,e2=http://$3:2380,e3=http://$4:2380")
}

"$benches/../deploy/prerequisites.sh" curl >&2
