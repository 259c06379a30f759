#!/usr/bin/env bash
# Measures the latency of each kind of operation on a `sync` keyspace from three zones, and the throughput on one contended key.
#
#     benches/contention.sh BIN_DIR WHEEL_DIR [OPTION...]
#
# BIN_DIR holds kv and kv-node, and WHEEL_DIR the Python wheel. The options are passed to `kv keyspace alter`.
set -euo pipefail

usage="usage: contention.sh BIN_DIR WHEEL_DIR [OPTION...]"
PATH="$(realpath "${1:?$usage}"):$PATH"
wheels=("$(realpath "${2:?$usage}")"/meridian-*.whl)
shift 2
cd "$(dirname "${BASH_SOURCE[0]}")/.."

venv=$(python/venv.sh bench-clients grpcio-reflection 'redis>=6,<8')
# shellcheck source=chaos/e2e/own-demo.sh
source chaos/e2e/own-demo.sh
"$venv/bin/pip" --quiet --disable-pip-version-check install --no-index --target "$work/package" "${wheels[@]}"

start_demo --nodes 1
{
    kv keyspace alter default --mode sync "$@"
    kv keyspace create tagged --mode sync --hash-tags "$@"
    kv fault delay us-east eu-west 30ms
    kv fault delay eu-west ap-south 50ms
    kv fault delay us-east ap-south 70ms
} >&2
kv node list --json | PYTHONPATH=$work/package "$venv/bin/python" -B benches/contention.py
