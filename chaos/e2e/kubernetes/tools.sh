#!/usr/bin/env bash
# Prints a directory with the programs of some conda-forge packages. They are installed once, beside RocksDB's cache:
#
#     bin=$(chaos/e2e/kubernetes/tools.sh NAME PACKAGE...)
#
# KUBERNETES_TOOLS names a directory that already has the programs.
set -euo pipefail

name=${1:?usage: tools.sh NAME PACKAGE...}
shift
if [[ -n ${KUBERNETES_TOOLS:-} ]]; then
    echo "$KUBERNETES_TOOLS"
    exit
fi
prefix="${MERIDIAN_CACHE:-$HOME/.cache/meridian}/tools-$name"
# The list is written last, so that an interrupted installation is repeated.
if [[ $(cat "$prefix/packages" 2>/dev/null) != "$*" ]]; then
    if ! command -v micromamba >/dev/null; then
        echo "tools.sh: install micromamba, or set KUBERNETES_TOOLS to a directory with the programs of: $*" >&2
        exit 1
    fi
    rm -rf "$prefix"
    micromamba create --yes --quiet --prefix "$prefix" --override-channels --channel conda-forge "$@" >&2
    echo "$*" >"$prefix/packages"
fi
echo "$prefix/bin"
