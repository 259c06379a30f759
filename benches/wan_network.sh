# shellcheck shell=bash
# Sourced after servers.sh. Connects three network namespaces, one for each zone, through wan_relay.py.
# shellcheck disable=SC2154 # servers.sh sets bin, benches and work.

hosts=(10.201.1.1 10.201.2.1 10.201.3.1)
prefix=meridian-wan-$$-

in_zone() { ip netns exec "$prefix$1" "${@:2}"; }
kv() { in_zone 1 "$bin/kv" --endpoints "${hosts[0]}:7400" --zone z1 "$@"; }

# create_network MTU RELAY_OPTION...: also sets $relay_pid.
create_network() {
    local name i
    for name in relay 1 2 3; do
        ip netns add "$prefix$name"
        namespaces+=("$prefix$name")
    done
    start relay ip netns exec "${prefix}relay" python3 "$benches/wan_relay.py" "${@:2}"
    # shellcheck disable=SC2034 # The scripts that source this file use it.
    relay_pid=$!
    await relay grep -q ^READY "$work/relay.log"

    for i in 1 2 3; do
        in_zone relay ip link set "wan$i" netns "$prefix$i"
        in_zone "$i" ip link set lo up
        in_zone "$i" ip addr add "${hosts[i - 1]}/16" dev "wan$i"
        in_zone "$i" ip link set "wan$i" mtu "$1" txqueuelen 5000 up
    done
}
