#!/bin/bash
# Makes quire_VERSION_ARCH.deb and quire-admin_VERSION_ARCH.deb from programs that are already built.
#
#     deb.sh [--fast] [--version VERSION] PROGRAMS OUT [TREE]
#
# --fast compresses little, for tests. TREE receives what the packages install under /usr, for the tarball.
set -euo pipefail
umask 022

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
compression=xz version=
while [[ ${1:-} == --* ]]; do
    case $1 in
        --fast) compression=gz ;;
        --version) version=$2 && shift ;;
        *) break ;;
    esac
    shift
done
[[ $# == [23] && $1 != --* ]] || { echo "usage: $0 [--fast] [--version VERSION] PROGRAMS OUT [TREE]" >&2; exit 2; }
mkdir -p "${@:2}"
programs=$(realpath "$1") out=$(realpath "$2") tree=${3:+$(realpath "$3")}
cd "$root"
# shellcheck source=deploy/dist/source-date.sh
. deploy/dist/source-date.sh

stage=$(mktemp -d)
trap 'rm -rf "$stage"' EXIT
mkdir "$stage"/{release,packages}

# stage_files NAME CRATE SETTINGS: the program, and everything below /usr/share.
stage_files() {
    local name=$1 program=$stage/release/$1 share=$stage/release/share/$1
    local doc=$share/doc/$name
    strip -o "$program" "$programs/$name"
    mkdir -p "$doc" "$share"/{bash-completion/completions,zsh/vendor-completions,fish/vendor_completions.d}
    "$program" completions bash >"$share/bash-completion/completions/$name"
    "$program" completions zsh >"$share/zsh/vendor-completions/_$name"
    "$program" completions fish >"$share/fish/vendor_completions.d/$name.fish"
    "$program" man-pages "$share/man/man1"
    install -D -m 644 -t "$share/$name" "deploy/examples/$3"
    install -D -m 644 "deploy/dist/debian/$name.lintian-overrides" "$share/lintian/overrides/$name"
    [ "$name" != quire ] || install -D -m 644 -t "$doc/examples" deploy/examples/{settings.toml,cloud-init.yml}
    "$program" html-manual "$doc/manual"
    # Minimal systems do not install /usr/share/doc.
    install -m 644 -t "$share/$name" deploy/monitoring/quire-{rules.yml,{,fleet-}dashboard.json}
    cp LICENSE-MIT "$doc/MIT.txt"
    cp docs/changelog.md "$doc/NEWS.md"
    deploy/dist/third_party.py licenses "$2" >"$doc/THIRD-PARTY-LICENSES.txt"
    printf '%s (%s) stable; urgency=medium\n\n  * See NEWS.md.gz.\n\n -- %s  %s\n' "$name" "$version" \
        "$(sed -n 's/^maintainer = "\(.*\)"/\1/p' node/Cargo.toml)" "$(date -uR -d "@$SOURCE_DATE_EPOCH")" >"$doc/changelog"
    gzip -9n "$share"/man/man1/* "$doc"/{changelog,NEWS.md,THIRD-PARTY-LICENSES.txt}
}

# recompress PACKAGE: with xz's filter for x86 code, for which cargo-deb has no option.
# The dictionary of preset 8 keeps the node's package below 20 MB, and unpacks in 33 MB of memory.
# cargo-deb puts the manual before the program, so the program's copy of it adds little.
recompress() {
    dpkg-deb --fsys-tarfile "$1" | xz --threads=1 --x86 --lzma2=preset=8 >"$stage/data.tar.xz"
    ar rD "$1" "$stage/data.tar.xz"
}

[ -n "$version" ] || version=$("$programs/quire" --version | cut -d' ' -f2)
# In Debian's order, 1.0.0~rc1 comes before 1.0.0.
version=${version/-/\~}
stage_files quire quire-node node.env
stage_files quire-admin quire-admin-console admin.env
strip -o "$stage/release/quire-updater" "$programs/quire-updater"

for crate in quire-node quire-admin-console; do
    CARGO_TARGET_DIR=$stage cargo deb --quiet --locked --no-build --no-strip --compress-system --fast --compress-type "$compression" \
        --package "$crate" --deb-version "$version" --output "$stage/packages/"
done
for package in "$stage"/packages/*.deb; do
    [ "$compression" != xz ] || recompress "$package"
    cp "$package" "$out"
done
if [ -n "$tree" ]; then
    install -D -t "$tree/bin" "$stage"/release/{quire,quire-admin,quire-updater}
    for name in quire quire-admin; do cp -rT "$stage/release/share/$name" "$tree/share"; done
    install -t "$tree/share/quire" deploy/allow-ping.sh
    rm -r "$tree/share/lintian"
fi
