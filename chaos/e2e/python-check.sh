#!/usr/bin/env bash
# Tests the Python package as its users get it, installed from its wheel, against a cluster of its own; and its type hints. Expects kv and
# kv-node in BIN_DIR, and the wheel in WHEEL_DIR. With ENGINES=all, Spark and Dask are tried too: they take minutes.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

usage="usage: python-check.sh BIN_DIR WHEEL_DIR"
export PATH="${1:?$usage}:$PATH"
wheels=("${2:?$usage}"/meridian-*.whl)
tools=$(python/venv.sh mypy 'mypy>=1.18,<3')

source chaos/e2e/own-demo.sh

python3 -m venv "$work/venv"
"$work/venv/bin/pip" --quiet --disable-pip-version-check install --no-index "${wheels[@]}"
engines=('pyarrow>=15' 'duckdb>=1.1' 'polars>=1.3')
if [[ ${ENGINES:-} == all ]]; then
    command -v java >/dev/null || deploy/prerequisites.sh default-jre-headless
    engines+=('pyspark>=4.1' 'pandas>=2.2' 'dask[dataframe]')
    # Spark leaves sockets open, and warns of what pandas will do.
    warnings=ignore
    export PYSPARK_PYTHON="$work/venv/bin/python" SPARK_LOCAL_IP=127.0.0.1
fi
"$work/venv/bin/pip" --quiet --disable-pip-version-check install --no-compile "${engines[@]}"
awk '/^```python$/ { inside = 1; next } /^```$/ { inside = 0 } inside' docs/guides/python.md >"$work/manual.py"
hints=("$tools/bin/mypy" --config-file python/pyproject.toml --cache-dir "$work/mypy" --python-executable "$work/venv/bin/python")
"${hints[@]}" --strict -p meridian
"${hints[@]}" --check-untyped-defs "$work/manual.py"

start_demo
# The clients of the lock tests all stay in one zone.
kv keyspace alter default --locks per-zone >/dev/null
"$work/venv/bin/python" -W "${warnings:-error}" -m unittest discover --start-directory python/tests
echo "python: the package does what its tests, docs/guides/python.md and docs/guides/analytics.md say"
