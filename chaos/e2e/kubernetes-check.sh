#!/usr/bin/env bash
# Tests the Helm chart against a real Kubernetes control plane, with its pods as Docker containers. Needs root and the image `meridian`.
#
#     kubernetes-check.sh BIN_DIR [SCENARIO...]
#
# BIN_DIR holds kv and kv-bench. Everything runs on an internal Docker network: the control plane, the clients and the test itself share
# the network namespace of an idle container.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

bin=$(realpath "${1:?usage: kubernetes-check.sh BIN_DIR [SCENARIO...]}")
((EUID == 0)) || { echo "kubernetes-check: run this as root, because it enters a network namespace" >&2; exit 1; }
deploy/prerequisites.sh python3 openssl
tools=$(chaos/e2e/kubernetes/tools.sh kubernetes 'kubernetes-server>=1.34' kubernetes-client 'kubernetes-helm>=4' etcd)
work=$(mktemp -d)
network=meridian-kubernetes-$$

clean_up() {
    local code=$?
    docker ps --all --quiet --filter "label=meridian.check=$network" | xargs --no-run-if-empty docker rm --force --volumes >/dev/null
    docker network rm "$network" >/dev/null
    if ((code == 0)); then
        rm -rf "$work"
    else
        rm -rf "$work/volumes" "$work/etcd"
        echo "kubernetes-check: the logs are in $work" >&2
    fi
}

docker tag meridian "meridian:$(sed -n 's/^appVersion: "\(.*\)"/\1/p' deploy/helm/meridian/Chart.yaml)"
docker network create --internal "$network" >/dev/null
trap clean_up EXIT
holder=$(docker run --detach --interactive --network "$network" --label "meridian.check=$network" --no-healthcheck \
    --entrypoint /bin/kv meridian shell)
read -r pid address resolver < <(docker inspect --format \
    '{{.State.Pid}} {{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}} {{.ResolvConfPath}}' "$holder")

# A private mount namespace gives the test Docker's DNS server, which knows the names of the pods.
# shellcheck disable=SC2016 # The inner shell expands its own arguments.
PATH="$tools:$bin:$PATH" KUBECONFIG="$work/kubeconfig" HOME=$work nsenter --target "$pid" --net unshare --mount \
    sh -c 'mount --bind "$0" /etc/resolv.conf && exec "$@"' "$resolver" \
    "$(python3 -c 'import sys; print(sys.executable)')" -B chaos/e2e/kubernetes/check.py "$work" "$network" "$address" "${@:2}"
