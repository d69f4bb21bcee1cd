#!/bin/bash
# `make dist`: everything that a release offers for download, from programs that are already built.
#
#     dist.sh [--fast] PROGRAMS OUT
#
# With RELEASE_KEY, the publisher's private key, it signs a manifest for install links and updates (manifest.sh).
set -euo pipefail
umask 022

options=() compressor=(xz -6 --threads=1) suffix=xz
if [ "${1:-}" = --fast ]; then options=(--fast) compressor=(gzip -1n) suffix=gz && shift; fi
[ $# = 2 ] || { echo "usage: $0 [--fast] PROGRAMS OUT" >&2; exit 2; }
mkdir -p "$2"
programs=$(realpath "$1") out=$(realpath "$2")
[ -z "${RELEASE_KEY:-}" ] || RELEASE_KEY=$(realpath "$RELEASE_KEY")
[ -z "${RELEASE_PASSWORD_FILE:-}" ] || RELEASE_PASSWORD_FILE=$(realpath "$RELEASE_PASSWORD_FILE")
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
# shellcheck source=deploy/dist/source-date.sh
. deploy/dist/source-date.sh

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
version=$("$programs/quire" --version | cut -d' ' -f2)
name=quire-$version-$(uname -m)-linux
files=$work/files tree=$work/$name

deploy/dist/symbols.sh "$programs"/quire{,-admin,-updater}
deploy/dist/deb.sh "${options[@]}" "$programs" "$files" "$tree" >/dev/null
for package in "$files"/*.deb; do deploy/dist/rpm.sh "${options[@]}" "$package" "$files"; done
# GitHub would store the ~ in a release candidate's file names as a dot, and SHA256SUMS would name missing files.
for package in "$files"/*~*; do
    base=${package##*/}
    [ ! -e "$package" ] || mv -- "$package" "$files/${base//\~/-}"
done
if [ -n "${RELEASE_KEY:-}" ]; then
    deploy/dist/manifest.sh "$version" "$(uname -m)-linux" "$files" "$tree/bin/quire" "$files"/quire_*.deb
fi
install -D -m 644 -t "$tree/lib/systemd/system" deploy/quire{,-admin,-updater}.service deploy/usb/*
# The packages set this in a new /etc/quire/*.env, which the tarball does not write. A line there overrides it.
sed -i '/^EnvironmentFile=/i Environment=QUIRE_LOGIN=1' "$tree"/lib/systemd/system/quire{,-admin}.service
install -D -m 644 deploy/quire.sysusers.conf "$tree/lib/sysusers.d/quire.conf"
install -m 644 -t "$tree/share/doc/quire" LICENSE-APACHE deploy/README.md
tar -C "$work" --sort=name --mtime="@$SOURCE_DATE_EPOCH" --owner=0 --group=0 --numeric-owner --format=gnu -c "$name" |
    "${compressor[@]}" >"$files/$name.tar.$suffix"
deploy/dist/third_party.py sbom quire-node >"$files/quire-$version.cdx.json"
deploy/dist/third_party.py sbom quire-admin-console >"$files/quire-admin-$version.cdx.json"
deploy/dist/third_party.py licenses quire-node quire-admin-console >"$files/THIRD-PARTY-LICENSES.txt"

cd "$files"
sha256sum -- * >"$work/SHA256SUMS"
mv "$work/SHA256SUMS" .
# An earlier version's packages would match `quire_*.deb`, too.
rm -f "$out"/{quire_*.deb,quire-admin_*.deb,quire-*.rpm,quire-*-linux.{tar.?z,bin,manifest.*},quire-*.cdx.json,SHA256SUMS.asc}
cp -- * "$out"
stat --format "%10s  $2/%n" -- *
