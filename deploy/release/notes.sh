#!/usr/bin/env bash
# Prints the notes of VERSION, whose files are in FOLDER and whose kv says MADE of itself: how to check and install them, and its section
# of the changelog.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

usage="usage: notes.sh VERSION FOLDER MADE"
version=${1:?$usage}
folder=${2:?$usage}
made=${3:?$usage}
fail() { echo "release: $*" >&2; exit 1; }

head_of_it() {
    local state=
    [[ -z $(git status --porcelain) ]] || state=", with changes that are in no commit"
    printf '# Meridian %s\n\nMade of commit `%s`%s. `kv --version` says `%s`.\n' "$version" "$(git rev-parse HEAD)" "$state" "$made"
}

# How a file is installed, by its name.
how() {
    case $1 in
        *.deb) echo "Debian and alike, with a systemd unit|apt install ./$1" ;;
        *-linux-*.tar.gz) echo "any such Linux|tar --extract --file $1" ;;
        *-image-*.tar.gz) echo "containers; the image is \`meridian:$version\`|docker load --input $1" ;;
        *.whl) echo "Python programs|pip install ./$1" ;;
    esac
}

install() {
    local file means
    printf '\n## Install\n\nNo compiler is needed. Linux, %s, C library %s or newer.\n\n| for | command |\n|---|---|\n' \
        "$(uname -m)" "$(dpkg-deb --field "$folder"/*.deb Depends | sed -E 's/.*libc6 \(>= ([0-9.]+)\).*/\1/')"
    for file in "$folder"/{*.deb,*-linux-*.tar.gz,*-image-*.tar.gz,*.whl}; do
        [[ -f $file ]] || continue
        means=$(how "$(basename "$file")")
        printf '| %s | `%s` |\n' "${means%|*}" "${means#*|}"
    done
    cat <<'END'

`sha256sum --check --ignore-missing SHA256SUMS` tells whether files came whole. The list is not signed: take it from a place you trust.
The packages hold the manual (`share/doc/meridian`); `operations/deploy.md` and `operations/upgrading.md` there describe deployment and upgrades.
END
}

changes() {
    local section
    section=$(awk -v heading="## $version" '/^## / { is_own = $0 == heading; next } is_own' CHANGELOG.md)
    [[ -n $section ]] || fail "CHANGELOG.md has no section for $version"
    # The packages have the manual in another place, so a link becomes its text.
    printf '\n## Changes\n%s\n' "$section" | sed -E 's/\[([^]]*)\]\([^)]*\)/\1/g'
}

head_of_it
install
changes
