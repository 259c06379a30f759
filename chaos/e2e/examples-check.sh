#!/usr/bin/env bash
# Lets the Go and Java carts merge writes and a delete from a partition. Expects kv and kv-node in BIN_DIR.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
export PATH="${1:?usage: examples-check.sh BIN_DIR}:$PATH" KV_TIMEOUT=30s

source chaos/e2e/own-demo.sh
client/examples/build.sh "$work"
start_demo --nodes 3
IFS=, read -ra nodes <<<"$KV_ENDPOINTS"

expect() {
    [[ $2 == "$3" ]] || { echo "examples: $language: $1: expected '$3', got '$2'" >&2 && exit 1; }
}

# add NODE CART ITEM: nodes 0, 3 and 6 are in us-east, and 1, 4 and 7 in eu-west.
add() { "$work/cart-$language" "${nodes[$1]}" "$2" "$3" | paste -s -d ,; }

for language in go java; do
    cart=cart/$language
    expect "a new cart" "$(add 0 "$cart" lamp)" lamp
    kv lag --wait 60s >/dev/null

    { kv fault block us-east eu-west && kv fault block us-east ap-south && kv fault block eu-west ap-south; } >/dev/null
    expect "one side" "$(add 1 "$cart" tea)" lamp,tea
    expect "the other side" "$(add 3 "$cart" rug)" lamp,rug
    { kv --zone ap-south delete "$cart" && kv fault heal && kv lag --wait 60s; } >/dev/null
    siblings=$(kv get "$cart" --json || true)
    expect "the siblings" "$(grep -o '"value"\|"deleted":true' <<<"$siblings" | sort | paste -s -d ,)" '"deleted":true,"value","value"'

    expect "the merge" "$(add 4 "$cart" cup)" cup,lamp,rug,tea
    kv lag --wait 60s >/dev/null
    for zone in us-east eu-west ap-south; do
        expect "the cart in $zone" "$(kv --zone "$zone" get "$cart" | paste -s -d ,)" cup,lamp,rug,tea
    done

    for item in 0 1 2 3 4 5; do add $((item % 3 * 3)) "$cart/shared" "$item" >/dev/null & done
    wait
    expect "concurrent clients" "$(kv --zone us-east get "$cart/shared" | paste -s -d ,)" 0,1,2,3,4,5

    expect "an empty key" "$(add 0 "" lamp >/dev/null 2>&1 || echo rejected)" rejected
    echo "examples: the $language cart merges both sides of a partition and a concurrent delete"
done
