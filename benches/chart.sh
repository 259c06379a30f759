#!/usr/bin/env bash
# Measures Meridian, etcd and Redis with 1 to 1,024 requests in flight, prints the table, and draws the chart of the benchmarks page.
#
#     benches/chart.sh BIN_DIR IMAGE [FLAG...]
#
# The extension of IMAGE selects its format, such as .svg or .png. compare.sh describes BIN_DIR, the flags and the servers.
set -euo pipefail
image=${2:?usage: chart.sh BIN_DIR IMAGE [FLAG...]}
benches=$(dirname "${BASH_SOURCE[0]}")

venv=$("$benches/../python/venv.sh" bench-chart 'matplotlib>=3.8,<4')
table=$(mktemp)
trap 'rm "$table"' EXIT

"$benches/compare.sh" "$1" --in-flight 1,4,16,64,256,1024 "${@:3}" | tee "$table"
"$venv/bin/python" -B "$benches/chart.py" "$image" <"$table"
