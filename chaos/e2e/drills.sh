#!/usr/bin/env bash
# Runs the disaster drills (drills/drills.py) with the kv in BIN_DIR, on containers of the image `meridian`.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

export PATH="${1:?usage: drills.sh BIN_DIR [DRILL...]}:$PATH"
shift

# moto provides the S3 service.
venv=$(python/venv.sh drills 'moto[s3]>=5,<6' flask flask-cors)
PATH="$venv/bin:$PATH" "$venv/bin/python" -B chaos/e2e/drills/drills.py "$@"
