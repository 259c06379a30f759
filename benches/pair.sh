#!/usr/bin/env bash
# Implements `make pair`: builds kv-node of another revision, and compares the build of `make fast` with it.
#
#     pair.sh TARGET_DIR REVISION [WORKLOAD...]
#
# The revision is checked out in TARGET_DIR/pair, so the working tree is never touched, and may have uncommitted changes. That checkout is
# kept, and the next revision changes only the files that differ, so only the first build compiles all of our crates.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

reject() {
    echo "make pair: $*" >&2
    exit 2
}

target=${1:?usage: pair.sh TARGET_DIR REVISION [WORKLOAD...]}
[[ -n ${2:-} ]] || reject "name the revision to compare with, as in: make pair BASE=HEAD"
commit=$(git rev-parse --verify --quiet "$2^{commit}") || reject "BASE=$2 is not a revision of this repository"
benches/cost.sh --check "${@:3}"

pair=$target/pair
mkdir -p "$pair/source" "$pair/new"
exec 9>"$pair/lock"
flock --nonblock 9 || reject "another comparison is running in $pair"

# The copies keep a later build from replacing a binary while it is measured.
make fast
cp --remove-destination "$target"/fast/{kv,kv-bench,kv-node} "$pair/new"

GIT_INDEX_FILE=$pair/index git --work-tree="$pair/source" read-tree -u --reset "$commit"
# A wrapper with a path of its own keeps the revision's crates apart from those of the working tree. Cargo starts in the working tree, so
# it uses the same compiler and profile for both.
cp .cargo/workspace-rustc.sh "$pair"
ROCKSDB_LIB_DIR=${ROCKSDB_LIB_DIR:-$("$pair/source/deploy/rocksdb.sh")}
export ROCKSDB_LIB_DIR ROCKSDB_STATIC=1
RUSTC_WORKSPACE_WRAPPER=$pair/workspace-rustc.sh cargo build --manifest-path "$pair/source/Cargo.toml" --target-dir "$pair/old" \
    --profile fast --workspace --bin kv-node

# Separate builds differ in their symbols even if their sources are equal.
! cmp --silent "$pair/new/kv-node" "$pair/old/fast/kv-node" || reject "both builds are the same file, so Cargo has reused one; run make clean"

echo "new: $(git describe --always --dirty), old: $(git describe --always "$commit")"
LOAD_BIN_DIR=$pair/new benches/cost.sh "$pair/new" "$pair/old/fast" "${@:3}"
