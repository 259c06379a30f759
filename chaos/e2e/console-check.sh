#!/usr/bin/env bash
# Goes through the console in Debian's Chromium, on three zones of its own. Expects kv and kv-node in BIN_DIR.
# usage: console-check.sh BIN_DIR [FOLDER]      FOLDER: where pictures of the pages go
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

export PATH="${1:?usage: console-check.sh BIN_DIR [FOLDER]}:$PATH"
deploy/prerequisites.sh chromium chromedriver
tools=$(python/venv.sh console 'selenium>=4,<5' 'selenium-axe-python>=2,<3')

source chaos/e2e/own-demo.sh

start_demo --nodes 3
"$tools/bin/python" -B chaos/e2e/console/check.py "${@:2}"
