#!/usr/bin/env bash
# Makes the files of a release in OUT_DIR: packages and a container image of the programs in BIN_DIR, the Python wheels that are given,
# checksums and notes. Without a Docker engine there is no image, and it says so. Goes by what ready.sh takes: FORCE.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)

bin_dir=${1:?usage: make.sh BIN_DIR OUT_DIR [WHEEL...]}
out_dir=${2:?usage: make.sh BIN_DIR OUT_DIR [WHEEL...]}
wheels=("${@:3}")
say() { echo "release: $*"; }
fail() { echo "release: $*" >&2; exit 1; }

[[ ! -e $out_dir || -f $out_dir/SHA256SUMS ]] || fail "$out_dir holds something else than a release: name another folder"
version=$("$here/ready.sh")
commit=$(git -C "$here" rev-parse --short=12 HEAD)
made=$("$bin_dir/kv" --version)
if [[ $made != "kv $version ($commit)" ]]; then
    say "$bin_dir holds $made, this is $version ($commit)" >&2
    [[ ${FORCE:-} == 1 ]] || fail "make release compiles it; FORCE=1 takes what is there"
fi

mkdir -p "$(dirname "$out_dir")"
work=$(mktemp -d "$out_dir.XXXXXX")
trap 'rm -rf "$work"' EXIT
chmod 755 "$work"

left_out=
image() {
    if ! docker info >/dev/null 2>&1; then
        left_out="without an image: no Docker engine answers here"
        return
    fi
    "$here/../image.sh" make "$bin_dir"
    docker tag meridian:latest "meridian:$version"
    docker save meridian:latest "meridian:$version" | gzip -n >"$work/meridian-$version-image-$(uname -m).tar.gz"
}

"$here/../package/make.sh" "$bin_dir" "$work" >/dev/null
image
for wheel in "${wheels[@]}"; do cp "$wheel" "$work"; done
"$here/notes.sh" "$version" "$work" "$made" >"$work/NOTES.md"
(cd "$work" && sha256sum -- * >SHA256SUMS)

# All at once, so that nobody publishes half of it together with what was there before.
rm -rf "$out_dir"
mv "$work" "$out_dir"
(cd "$out_dir" && du -h -- *)
say "$version is in $out_dir${left_out:+, $left_out}"
say "once it is published: git tag v$version $commit"
