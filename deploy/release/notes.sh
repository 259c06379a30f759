#!/usr/bin/env bash
# Prints the notes of VERSION, whose files are in FOLDER and whose kv says MADE of itself: how to check and install them, the formats that it
# brings, and what has changed since the release before. That is the last tag, or SINCE=: a revision, or the folder of an earlier release.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

usage="usage: notes.sh VERSION FOLDER MADE"
version=${1:?$usage}
folder=${2:?$usage}
made=${3:?$usage}
fail() { echo "release: $*" >&2; exit 1; }

# The commit of the release before; nothing where none is known.
before() {
    local since=${SINCE:-}
    if [[ -f $since/NOTES.md ]]; then
        since=$(sed -n 's/^Made of commit `\([0-9a-f]*\)`.*/\1/p' "$since/NOTES.md")
    elif [[ -z $since ]]; then
        since=$(git describe --tags --abbrev=0 --match 'v*' --exclude "v$version" 2>/dev/null || true)
    fi
    [[ -z $since ]] || git rev-parse --quiet --verify "$since^{commit}" || fail "SINCE=${SINCE:-} leads to no commit of this clone"
}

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

# Feature levels that the sources of a commit know: number, tab, what came with it.
levels() {
    local source
    source=$(git grep --name-only 'pub struct FeatureLevel(' "$1" -- '*.rs') || return 0
    git show "$source" | awk '
        $1 == "///" { sub(/^ *\/\/\/ /, ""); text = text (text == "" ? "" : " ") $0; next }
        match($0, /= Self\([0-9]+\);/) { print substr($0, RSTART + 7, RLENGTH - 9) "\t" text }
        { text = "" }'
}

formats() {
    local since=$1 known format newest
    known=$(levels HEAD)
    format=$(git grep -h 'const FORMAT: u32 = ' HEAD -- node/server/src | sed 's/[^=]*= \([0-9]*\);.*/\1/')
    [[ -n $known && $format =~ ^[0-9]+$ ]] || fail "the sources do not say which formats they know: notes.sh looks for them in the wrong place"
    printf '\n## Formats\n\nData directory: format %s. Feature levels: up to %s.\n' "$format" "$(tail -1 <<<"$known" | cut -f1)"
    newest=$([[ -z $since ]] || levels "$since" | tail -1 | cut -f1)
    known=$(awk -F'\t' -v newest="${newest:--1}" '$1 > newest { print "| " $1 " | " $2 " |" }' <<<"$known")
    if [[ -z $known ]]; then
        echo "No level is new: nodes of the release before read all that these write."
        return
    fi
    printf 'A cluster takes a new level up once all of its nodes know it, and an hour has passed or `kv upgrade finish` says so. From then on\n'
    printf 'no node can go back.\n\n| new level | what came with it |\n|---|---|\n%s\n' "$known"
}

changes() {
    local since=$1
    printf '\n## Changes\n\n'
    if [[ -z $since ]]; then
        echo "release: no earlier release is tagged, so the notes list no changes; SINCE=REVISION names one" >&2
        echo "No earlier release is tagged."
        return
    fi
    printf 'Since `%s`, by area.\n' "$(git describe --tags --exact-match "$since" 2>/dev/null || echo "${since:0:12}")"
    git log --no-merges --format=%s "$since..HEAD" |
        sed -E 's/^([a-z0-9_-]+)(, [a-z0-9_-]+)*: /\1\t/; t; s/^/other\t/' | sort --stable --field-separator=$'\t' --key=1,1 |
        awk -F'\t' '$1 != area { area = $1; print "\n### " area "\n" } { print "* " $2 }'
}

since=$(before)
head_of_it
install
formats "$since"
changes "$since"
