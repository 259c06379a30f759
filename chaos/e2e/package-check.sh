#!/usr/bin/env bash
# Installs the .deb in a clean root file system made of Debian's own packages, and lets the unit's command line start, serve and stop there.
# As root; it keeps the clean root in ~/.cache/meridian for the next time. It listens on loopback alone.
set -euo pipefail
deploy=$(cd "$(dirname "${BASH_SOURCE[0]}")/../../deploy" && pwd)

deb=$(readlink -f "${1:?usage: package-check.sh FILE.deb}")
cache=${XDG_CACHE_HOME:-$HOME/.cache}/meridian
base=$cache/debian-root.tar
say() { echo "package: $*"; }
fail() { echo "package: FAILED: $*" >&2; exit 1; }

"$deploy/prerequisites.sh" debootstrap
if [[ ! -f $base ]]; then
    say "making a clean Debian (once)"
    made=$(mktemp -d)
    # shellcheck disable=SC1091
    debootstrap --variant=minbase --include=adduser "$(. /etc/os-release && echo "$VERSION_CODENAME")" "$made" >"$cache/debootstrap.log" ||
        fail "see $cache/debootstrap.log"
    tar --create --file "$base.new" --directory "$made" .
    mv "$base.new" "$base"
    rm -rf "$made"
fi

root=$(mktemp -d)

node=
finish() {
    local code=$?
    [[ -n $node ]] && kill -9 "$node" 2>/dev/null
    rm -rf "$root"
    exit "$code"
}
trap finish EXIT
tar --extract --file "$base" --directory "$root"
chmod 755 "$root"
cp "$deb" "$root/meridian.deb"

# The same as packages were that had their files in /etc: dpkg asks about such a file once somebody has edited it.
older() {
    local made=$root/older file
    dpkg-deb --raw-extract "$deb" "$made"
    mkdir -p "$made/etc/meridian"
    for file in node.toml cluster.toml; do
        { echo "# As it was"; cat "$made/usr/share/meridian/$file"; } >"$made/etc/meridian/$file"
        echo "/etc/meridian/$file" >>"$made/DEBIAN/conffiles"
    done
    rm -r "$made/usr/share/meridian" "$made/DEBIAN"/p*
    sed -i 's/^Version: .*/Version: 0.0.1/' "$made/DEBIAN/control"
    dpkg-deb --root-owner-group --build "$made" "$root/older.deb" >/dev/null
}

say "an upgrade asks nothing, and keeps what was edited"
older
chroot "$root" dpkg --install /older.deb
echo "# Mine" >>"$root/etc/meridian/node.toml"
for _ in upgraded again; do
    chroot "$root" dpkg --install /meridian.deb </dev/null
    [[ $(tail -n 1 "$root/etc/meridian/node.toml") == "# Mine" ]] || fail "what was edited is gone"
done
chroot "$root" dpkg --purge meridian
[[ ! -e $root/etc/meridian ]] || fail "a purge leaves $(ls "$root/etc/meridian")"

say "it installs, with all it depends on"
chroot "$root" dpkg --install /meridian.deb
say "every page that its manual links to is there"
manual=$root/usr/share/doc/meridian
for from in "$manual"/*.md "$manual"/*/*.md; do
    for page in $(grep -ohE '\]\([^)#:]+[)#]' "$from" | sed -E 's/^..|.$//g' | sort -u); do
        [[ -f ${from%/*}/$page ]] || fail "$from links to $page, which is missing"
    done
done
say "the unit's command line starts and serves, as its own user"
command=$(sed -n 's/^ExecStart=//p' "$root/lib/systemd/system/meridian.service")
# shellcheck disable=SC2086
chroot --userspec=meridian:meridian "$root" $command >"$root/out" 2>"$root/log" &
node=$!
kv() { chroot "$root" kv "$@"; }
begun=$SECONDS
until kv health >/dev/null 2>&1; do
    ((SECONDS - begun < 60)) || { cat "$root/log" >&2; fail "it does not serve"; }
    sleep 0.1
done
kv put greeting hello
[[ $(kv get greeting --raw) == hello ]] || fail "it does not keep what it is given"

say "the backup's command lines work, as its own user"
chroot "$root" install -d -o meridian -g meridian -m 0700 /var/backups/meridian
while read -r command; do
    chroot --userspec=meridian:meridian "$root" env HOME=/var/lib/meridian DEST=/var/backups/meridian KEEP=1 sh -c "$command"
done < <(sed -nE 's/^Exec(Start|StopPost)=//p' "$root/lib/systemd/system/meridian-backup.service")
kv restore /var/backups/meridian --as tried
[[ $(kv -k tried get greeting --raw) == hello ]] || fail "the backup does not hold what was stored"

say "it stops when it is told"
kill -TERM "$node"
wait "$node" || fail "it ended with $?"
node=
chroot "$root" dpkg --purge meridian
[[ -e $root/var/lib/meridian/node/FORMAT ]] || fail "the data went with the package"
say "passed"
