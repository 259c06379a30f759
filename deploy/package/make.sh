#!/usr/bin/env bash
# Packages kv and kv-node of BIN_DIR into OUT_DIR: a tar for any Linux with a C library as new as this machine's, and a .deb with a
# systemd unit. Both hold completions, manual pages and the manual.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
top=$here/../..

bin_dir=${1:?usage: make.sh BIN_DIR OUT_DIR}
out_dir=${2:?usage: make.sh BIN_DIR OUT_DIR}
version=$("$bin_dir/kv" --version | awk '{ print $2 }')
architecture=$(dpkg --print-architecture)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir -p "$out_dir"

# The pages for who uses and operates Meridian. A link to a file that does not come along, as those on the design, becomes its name.
manual() { # folder
    cp -r "$top"/docs/{*.md,guides,operations,reference,images} "$1"
    FOLDER=$1 perl -MFile::Basename -i -pe '
        s{!?\[([^\]]*)\]\(([^)#:]+)(#[^)]*)?\)}{
            my ($link, $text, $file) = ($&, $1, $2);
            my $source = "docs" . substr(dirname($ARGV), length $ENV{FOLDER}) . "/$file";
            1 while $source =~ s|[^/.]+/\.\./||;
            -e dirname($ARGV) . "/$file" ? $link : ($named = "$text, see `$source`")
        }ge;
        if (eof) {
            $_ .= "\nFiles that are named without a link are in the sources of Meridian, not in this package.\n" if $named;
            $named = "";
        }' "$1"/*.md "$1"/*/*.md
}

# What both packages hold, below a prefix.
tree() {
    local root=$1 program page
    mkdir -p "$root/bin" "$root/share/man/man1" "$root/share/doc/meridian/examples" "$root/share/bash-completion/completions" \
        "$root/share/zsh/vendor-completions" "$root/share/fish/vendor_completions.d"
    for program in kv kv-node; do
        strip -o "$root/bin/$program" "$bin_dir/$program"
    done
    "$bin_dir/kv" manual "$root/share/man/man1"
    "$bin_dir/kv-node" --manual >"$root/share/man/man1/kv-node.1"
    for page in "$root"/share/man/man1/*.1; do gzip -9n "$page"; done
    "$bin_dir/kv" completions bash >"$root/share/bash-completion/completions/kv"
    "$bin_dir/kv" completions zsh >"$root/share/zsh/vendor-completions/_kv"
    "$bin_dir/kv" completions fish >"$root/share/fish/vendor_completions.d/kv.fish"
    manual "$root/share/doc/meridian"
    cp "$top/CHANGELOG.md" "$root/share/doc/meridian"
    cp "$top/LICENSE" "$root/share/doc/meridian/copyright"
    cp "$top"/deploy/examples/*.toml "$top"/deploy/prometheus/{prometheus,alerts}.yml "$root/share/doc/meridian/examples"
    cp "$top/deploy/grafana/meridian.json" "$root/share/doc/meridian/examples/grafana.json"
}

archive() {
    local name=meridian-$version-linux-$(uname -m)
    tree "$work/$name"
    tar --create --gzip --file "$out_dir/$name.tar.gz" --directory "$work" --owner=0 --group=0 "$name"
    echo "$out_dir/$name.tar.gz"
}

# The newest version of the C library whose functions are used.
glibc() { objdump -T "$bin_dir/kv" "$bin_dir/kv-node" | grep -o 'GLIBC_[0-9.]*' | sort -Vu | tail -1 | cut -d_ -f2; }

deb() {
    local root=$work/deb name=meridian_${version}_$architecture.deb script
    tree "$root/usr"
    install -D -m 0644 -t "$root/lib/systemd/system" "$here/meridian.service" "$here"/meridian-backup.{service,timer}
    # People edit these: `postinst` puts them into /etc at the first installation, and no upgrade asks about them.
    install -D -m 0644 -t "$root/usr/share/meridian" "$here/node.toml" "$here/cluster.toml"
    mkdir "$root/DEBIAN"
    for script in postinst prerm postrm; do install -m 0755 "$here/$script" "$root/DEBIAN/$script"; done
    cat >"$root/DEBIAN/control" <<EOF
Package: meridian
Version: $version
Architecture: $architecture
Maintainer: $(git -C "$top" log -1 --format='%an <%ae>' 2>/dev/null || echo 'Meridian <root@localhost>')
Installed-Size: $(du -sk --exclude DEBIAN "$root" | cut -f1)
Depends: libc6 (>= $(glibc)), libgcc-s1, adduser
Section: database
Priority: optional
Description: key-value store that spans availability zones
 Each keyspace chooses what it pays for safety: writes acknowledged by other
 zones, writes at local speed everywhere, or consistent mirrors.
EOF
    dpkg-deb --root-owner-group --build "$root" "$out_dir/$name" >/dev/null
    echo "$out_dir/$name"
}

archive
deb
