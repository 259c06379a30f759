#!/usr/bin/env bash
# Runs the steps of `make release` that follow the compilation, on the binaries in BIN_DIR and the wheel in WHEEL_DIR, and checks the result.
set -euo pipefail

bin_dir=$(realpath "${1:?usage: release-check.sh BIN_DIR WHEEL_DIR}")
wheel_dir=$(realpath "${2:?usage: release-check.sh BIN_DIR WHEEL_DIR}")
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
fail() { echo "release: FAILED: $*" >&2; exit 1; }

# Development binaries do not name their commit, and compressing their package would take a minute.
FORCE=1 DPKG_DEB_COMPRESSOR_TYPE=none deploy/release/make.sh "$bin_dir" "$work/files" "$wheel_dir"/meridian-*.whl
cd "$work/files"
sha256sum --check --quiet SHA256SUMS

for file in ./*.deb ./*.tar.gz ./*.whl; do
    grep --quiet --fixed-strings "$(basename "$file")" NOTES.md || fail "the notes do not say how to install $file"
done
grep --quiet --fixed-strings '| Upgrade step |' NOTES.md || fail "the notes lack the section of the changelog"

tar --extract --file ./*-linux-*.tar.gz --directory "$work"
dpkg-deb --extract ./*.deb "$work/deb"
for program in "$work"/meridian-*/bin/kv{,-node} "$work"/deb/usr/bin/kv{,-node}; do
    "$program" --version >/dev/null || fail "$program does not run"
done
echo "release: ok"
