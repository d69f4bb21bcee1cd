#!/bin/bash
# Makes an rpm for RHEL 9 with the files of one of Quire's Debian packages.
#
#     rpm.sh [--fast] DEB OUT
set -euo pipefail

payload=w6.xzdio
if [ "${1:-}" = --fast ]; then payload=w1.gzdio && shift; fi
[ $# = 2 ] || { echo "usage: $0 [--fast] DEB OUT" >&2; exit 2; }
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

name=$(dpkg-deb --field "$1" Package)
if [ "$name" = quire ]; then settings=node.env; else settings=admin.env; fi
dpkg-deb --extract "$1" "$work/tree"
rm -r "$work/tree/usr/share/lintian"
mv "$work"/tree/usr/share/zsh/{vendor-completions,site-functions}
install -D -m 600 -t "$work/tree/etc/quire" "$work/tree/usr/share/$name/$settings"

# A template has no instance to enable or start.
units=$(find "$work/tree/usr/lib/systemd/system" -type f -not -name '*@*' -printf '%f\n' | sort | xargs)

rpmbuild --quiet -bb --dbpath "$work/db" --define "_topdir $work" --define "_binary_payload $payload" --define "tree $work/tree" \
    --define "program $name" --define "program_version $(dpkg-deb --field "$1" Version)" \
    --define "program_summary $(dpkg-deb --field "$1" Description | sed -n 1p)" \
    --define "units $units" \
    "$(dirname "${BASH_SOURCE[0]}")/quire.spec"
cp "$work"/RPMS/*/*.rpm "$2"
