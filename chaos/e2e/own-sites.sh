# Sourced by checks that lose sites: nodes n1 to n5 on loopback, which end with the script. Expects the check's name in $check.

bin=$1
work=$(mktemp -d)
net=127.$((RANDOM % 200 + 20)).$((RANDOM % 250 + 1))
KV_ENDPOINTS=$(printf "$net.%d:7400," 1 2 3 4 5)
export KV_ENDPOINTS=${KV_ENDPOINTS%,}
declare -A pids=()

finish() {
    local code=$?
    [[ ! -e $work/writes ]] || rm "$work/writes"
    kill "${pids[@]}" 2>/dev/null || true
    wait 2>/dev/null || true
    if ((code)); then
        tail -n 5 "$work"/*.log >&2 || true
        echo "$check: FAILED" >&2
    fi
    rm -rf "$work"
    exit "$code"
}
trap finish EXIT

kv() { "$bin/kv" --timeout 30s "$@"; }
say() { echo "$(printf '%4d s' $SECONDS)  $*"; }

start() {
    local node=$1
    shift
    "$bin/kv-node" --node "$node" --data "$work/$node" --core-threads 1 --allow-fault-injection "$@" 2>>"$work/$node.log" &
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

found() { # how many zones, of a node each
    local i
    {
        echo "cluster = \"$check\""
        for i in $(seq "$1"); do
            printf '[[zone]]\nname = "z%d"\n' "$i"
            printf '[[node]]\nname = "n%d"\nid = %d\nzone = "z%d"\naddr = "%s:7400"\npeer_addr = "%s:7401"\n' "$i" "$i" "$i" "$net.$i" "$net.$i"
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
