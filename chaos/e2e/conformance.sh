#!/usr/bin/env bash
# Runs the conformance matrix (conformance/matrix.py) with the kv and kv-node in BIN_DIR and the Python wheel in WHEEL_DIR.
# PROGRAM=incidents runs conformance/incidents.py instead.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

usage="usage: conformance.sh BIN_DIR WHEEL_DIR [OPTION...]"
export PATH="${1:?$usage}:$PATH"
wheels=("${2:?$usage}"/meridian-*.whl)
shift 2

deploy/prerequisites.sh haproxy
PATH=$PATH:/usr/sbin
venv=$(python/venv.sh conformance 'redis>=6,<8')
package=$(mktemp -d)
trap 'rm -rf "$package"' EXIT
"$venv/bin/pip" --quiet --disable-pip-version-check install --no-index --target "$package" "${wheels[@]}"
PYTHONPATH=$package "$venv/bin/python" -B "chaos/e2e/conformance/${PROGRAM:-matrix}.py" "$@"
