# Sourced by the checks that start their own nodes: nodes on loopback, which end with the script. Expects the check's name in $check.
# $hosts: the last bytes of the nodes' addresses (1 to 5). Nodes read $work/node.toml, and keep their data in $disks/NODE/data if $disks is set.

bin=$1
work=$(mktemp -d)
net=127.$((RANDOM % 200 + 20)).$((RANDOM % 250 + 1))
KV_ENDPOINTS=$(printf "$net.%d:7400," ${hosts:-1 2 3 4 5})
export KV_ENDPOINTS=${KV_ENDPOINTS%,}
declare -A pids=()
failure=
touch "$work/node.toml"

finish() {
    local code=$?
    [[ ! -e $work/writes ]] || rm "$work/writes"
    touch "$work/done"
    [[ ! -e $work/drive ]] || kill "$(cat "$work/drive")" 2>/dev/null || true
    kill "${pids[@]}" 2>/dev/null || true
    wait 2>/dev/null || true
    if ((code)); then
        tail -n 15 "$work"/*.log >&2 || true
        echo "$check: FAILED$failure" >&2
    fi
    rm -rf "$work"
    exit "$code"
}
trap finish EXIT
trap 'failure=" in line $LINENO: $BASH_COMMAND"' ERR

kv() { "$bin/kv" --timeout 30s "$@"; }
say() { echo "$(printf '%4d s' $SECONDS)  $*"; }

start() {
    local node=$1 data=$work/$1
    shift
    [[ -z ${disks:-} ]] || data=$disks/$node/data
    "$bin/kv-node" --config "$work/node.toml" --node "$node" --data "$data" --core-threads 1 --allow-fault-injection "$@" \
        >>"$work/$node.log" 2>&1 &
    pids[$node]=$!
}

refused() { # what is to be said, then the command
    local wanted=$1 said
    shift
    if said=$(kv "$@" 2>&1); then
        echo "not refused: kv $*" >&2
        return 1
    fi
    [[ $said == *"$wanted"* ]] || { echo "kv $*: $said" >&2; return 1; }
}

prints() { # the expected text, then a command that must succeed
    local wanted=$1 output
    shift
    if ! output=$(kv "$@" 2>&1) || [[ $output != *"$wanted"* ]]; then
        echo "kv $*: $output" >&2
        return 1
    fi
}

eventually() {
    local until=$((SECONDS + 120))
    until "$@" >"$work/last.log" 2>&1; do
        ((SECONDS < until)) || { echo "not within two minutes: $*" >&2; return 1; }
        sleep 0.2
    done
}

found() { # how many nodes, and the zone of all of them. Without one, each has a zone of its own.
    local i
    {
        echo "cluster = \"$check\""
        for i in $(seq "$1"); do
            [[ -n ${2:-} && $i -gt 1 ]] || printf '[[zone]]\nname = "%s"\n' "${2:-z$i}"
            printf '[[node]]\nname = "n%d"\nid = %d\nzone = "%s"\naddr = "%s:7400"\npeer_addr = "%s:7401"\n' "$i" "$i" "${2:-z$i}" "$net.$i" "$net.$i"
        done
    } >"$work/cluster.toml"
    for i in $(seq "$1"); do start "n$i" --cluster "$work/cluster.toml"; done
    eventually kv health
}

join() { # the node's number, its zone, the number of a member
    kv node add "n$1" --in "$2" --addr "$net.$1:7400" --peer-addr "$net.$1:7401" >/dev/null
    start "n$1" --join "$net.$3:7401"
    eventually "$bin/kv" --endpoints "$net.$1:7400" health
}

burn() {
    kill -9 "${pids[n$1]}"
    wait "${pids[n$1]}" 2>/dev/null || true
    unset "pids[n$1]"
}

write_at() { # a node's number, and how keys begin. A put that fails ends it, and the check with it.
    touch "$work/writes"
    for ((i = 1; ; i++)); do
        "$bin/kv" --endpoints "$net.$1:7400" --timeout 20s put "$2/$i" "$i" >/dev/null
        echo "$2/$i" >>"$work/written"
        [[ -e $work/writes ]] || break
    done 2>"$work/writer.log" &
    writer=$!
}

stop_writing() {
    rm "$work/writes"
    wait "$writer"
}

has_all_written() { # a zone
    kv --zone "$1" scan --keys-only --limit 1000000 >"$work/held"
    ! grep -v -x -F -f "$work/held" "$work/written" || return 1
    say "$1 has all $(wc -l <"$work/written") writes that were acknowledged meanwhile"
}

# start_load CLIENTS SECONDS: runs rounds of reads and writes on the keyspace `load`. The history of each round must be linearizable.
start_load() {
    local round=0
    while [[ ! -e $work/done ]]; do
        round=$((round + 1))
        "$bin/kv-chaos" drive --keyspace load --workload register --clients "$1" --keys 64 --seed "$round" \
            --seconds "$2" --history "$work/history" >"$work/load.log" 2>&1 &
        echo $! >"$work/drive"
        wait $! || exit 1
        tail -n 1 "$work/load.log" >>"$work/rounds"
    done &
    pids[load]=$!
}

# Waits for the current round, and prints all rounds. Fails if the clients observed an anomaly.
stop_load() {
    touch "$work/done"
    wait "${pids[load]}" || { cat "$work/load.log" >&2; return 1; }
    unset "pids[load]"
    cat "$work/rounds"
}
