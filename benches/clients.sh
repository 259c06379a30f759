#!/usr/bin/env bash
# Measures the latency of a `sync` keyspace through each client, in three zones of three nodes with delays between the zones.
#
#     benches/clients.sh BIN_DIR WHEEL_DIR [OPTION...]
#
# BIN_DIR holds kv, kv-node and kv-chaos, and WHEEL_DIR the Python wheel. The options are passed to `kv keyspace alter`.
set -euo pipefail

usage="usage: clients.sh BIN_DIR WHEEL_DIR [OPTION...]"
PATH="$(realpath "${1:?$usage}"):$PATH"
wheels=("$(realpath "${2:?$usage}")"/meridian-*.whl)
shift 2
cd "$(dirname "${BASH_SOURCE[0]}")/.."

# The time in which the nodes measure the new round trips and move the leaders to the central zone.
placement_seconds=45

venv=$(python/venv.sh bench-clients grpcio-reflection 'redis>=6,<8')
# shellcheck source=chaos/e2e/own-demo.sh
source chaos/e2e/own-demo.sh
"$venv/bin/pip" --quiet --disable-pip-version-check install --no-index --target "$work/package" "${wheels[@]}"

start_demo --nodes 3
{
    kv keyspace alter default --mode sync "$@"
    kv fault delay us-east eu-west 30ms
    kv fault delay eu-west ap-south 50ms
    kv fault delay us-east ap-south 70ms
} >&2
sleep "$placement_seconds"
kv node list --json | PYTHONPATH=$work/package "$venv/bin/python" -B benches/client_latency.py
