#!/usr/bin/env bash
# Runs the examples of docs/guides/grpc.md, as they stand there, against a cluster of its own. Expects kv and kv-node in BIN_DIR.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

export PATH="${1:?usage: grpc-check.sh BIN_DIR}:$PATH"
tools=$(python/venv.sh grpc grpcio-reflection grpcio-status)

source chaos/e2e/own-demo.sh

awk '/^```python$/ { inside = 1; next } /^```$/ { inside = 0 } inside' docs/guides/grpc.md >"$work/examples.py"
if [[ $(grep -c '^call(\|= call(' "$work/examples.py") -lt 5 ]]; then
    echo "grpc: no examples were found in docs/guides/grpc.md" >&2
    exit 1
fi
start_demo
cat - "$work/examples.py" >"$work/run.py" <<END
import socket

address = "${KV_ENDPOINTS%%,*}"
# Taken, and nobody listens: as at a node that is down.
taken = socket.socket()
taken.bind(("127.0.0.1", 0))
address_of_a_node_that_is_down = "127.0.0.1:%d" % taken.getsockname()[1]
END
"$tools/bin/python" "$work/run.py"
echo "grpc: the examples of docs/guides/grpc.md hold"
