#!/usr/bin/env bash
# For CI: makes the image of BIN_DIR, starts a cluster of its own beside any other, tours it, makes a short experiment on it, asks for
# another size, and leaves nothing. Without a Docker engine it says that it skips.
set -euo pipefail

bin_dir=$(realpath "${1:?usage: containers-check.sh BIN_DIR}")
cd "$(dirname "${BASH_SOURCE[0]}")/../../deploy"
export PROJECT=meridian-check PORT_BASE=${PORT_BASE:-7510}
source ./compose.sh
if ((${#COMPOSE[@]} == 0)) || ! docker info >/dev/null 2>&1; then
    echo "containers: skipped: there is no Docker engine with Compose here"
    exit 0
fi

work=$(mktemp -d)
export KV="$bin_dir/kv" XDG_STATE_HOME="$work" XDG_CONFIG_HOME="$work"
finish() {
    local code=$? container
    if [[ $code -ne 0 ]]; then
        for container in $(containers); do
            echo "== $container" >&2
            docker logs --tail 40 "$container" >&2 || true
        done
    fi
    WIPE=1 ./containers.sh down >/dev/null 2>&1 || true
    rm -rf "$work"
    exit "$code"
}
trap finish EXIT
fail() { echo "containers: FAILED: $*" >&2; exit 1; }

./containers.sh image "$bin_dir"
./containers.sh up
echo "== the same under names as Compose v2 makes them"
for container in $(containers); do docker rename "$container" "${container//_/-}"; done
./containers-tour.sh

echo "== an experiment: a zone is cut off, and a node stands still"
cat >"$work/short.toml" <<'EOF'
about = "A zone is cut off, and a node of another one stands still."
length = "10s"
[[keyspace]]
mode = "async"
[[fault]]
at = "1s"
cut = ["a"]
for = "4s"
[[fault]]
at = "6s"
pause = "b1"
for = "2s"
EOF
"$bin_dir/kv-chaos" run "$work/short.toml" --on docker

echo "== another size is refused, while the cluster runs and while it is down; its own is kept"
refuses() {
    if NODES=3 ./containers.sh up >"$work/said" 2>&1; then fail "a cluster of one node in each zone became one of three"; fi
    grep -q 'make down WIPE=1' "$work/said" || fail "the way out is missing: $(cat "$work/said")"
}
"$KV" --profile containers put size kept >/dev/null
refuses
./containers.sh down >/dev/null
refuses
./containers.sh up >/dev/null
[[ $("$KV" --profile containers --zone ap-south get size --raw) == kept ]] || fail "data is gone after down and up"
[[ $(containers | wc -l) == 3 ]] || fail "there are other containers: $(containers)"
