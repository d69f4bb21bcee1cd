#!/bin/bash
# `make windows`: writes quire.exe and its installer, quire-VERSION-x64.msi, to the directory OUT.
#
#     msi.sh [--version X.Y.Z] EXE OUT
#
# With WINDOWS_CERTIFICATE, a PKCS #12 file, both are signed. WINDOWS_PASSWORD_FILE holds its password, and
# WINDOWS_TIMESTAMP_URL names an RFC 3161 server.
set -euo pipefail
umask 022
fail() { echo "msi.sh: $*" >&2; exit 1; }

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
version=$(sed -n 's/^version = "\(.*\)"$/\1/p' "$root/Cargo.toml")
if [ "${1:-}" = --version ] && [ $# -ge 2 ]; then version=$2 && shift 2; fi
[ $# = 2 ] || { echo "usage: $0 [--version X.Y.Z] EXE OUT" >&2; exit 2; }
exe=$1 out=$2 msi=quire-$version-x64.msi
# Windows Installer compares three numbers, so a pre-release counts as its release.
[[ $version =~ ^([0-9]+\.[0-9]+\.[0-9]+)([-+].*)?$ ]] || fail "the version $version is not of the form X.Y.Z"
product_version=${BASH_REMATCH[1]}

for file in "$exe" "${WINDOWS_CERTIFICATE:-}" "${WINDOWS_PASSWORD_FILE:-}"; do
    [ -z "$file" ] || [ -r "$file" ] || fail "cannot read $file"
done
if [ -z "${WINDOWS_CERTIFICATE:-}" ] && [ -n "${WINDOWS_PASSWORD_FILE:-}${WINDOWS_TIMESTAMP_URL:-}" ]; then
    fail "WINDOWS_PASSWORD_FILE and WINDOWS_TIMESTAMP_URL need WINDOWS_CERTIFICATE"
fi
imports=$(x86_64-w64-mingw32-objdump -p "$exe" | sed -n 's/^\tDLL Name: //p')
if missing=$(grep -i '^lib' <<<"$imports"); then fail "$exe needs a DLL of MinGW, which Windows lacks: $missing"; fi

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# sign FILE: in place, if there is a certificate.
sign() {
    [ -n "${WINDOWS_CERTIFICATE:-}" ] || return 0
    local options=(-pkcs12 "$WINDOWS_CERTIFICATE" -h sha256 -n Quire)
    [ -z "${WINDOWS_PASSWORD_FILE:-}" ] || options+=(-readpass "$WINDOWS_PASSWORD_FILE")
    [ -z "${WINDOWS_TIMESTAMP_URL:-}" ] || options+=(-ts "$WINDOWS_TIMESTAMP_URL")
    osslsigncode sign "${options[@]}" -in "$1" -out "$work/signed" >"$work/sign.log" 2>&1 ||
        fail "cannot sign ${1##*/} with $WINDOWS_CERTIFICATE: $(cat "$work/sign.log")"
    mv "$work/signed" "$1"
}

# Prints the statements of tables.sql, one a line.
statements() {
    sed -e '/^--/d' -e 's/^ *//' "$root/deploy/windows/tables.sql" |
        awk 'NF { text = text (text ? " " : "") $0 } sub(/;$/, "", text) { print text; text = "" }'
}

install -m 755 "$exe" "$work/quire.exe"
sign "$work/quire.exe"
{
    printf 'Quire is licensed under the MIT licence or the Apache License 2.0, at your option.\n\n'
    cat "$root/LICENSE-MIT" "$root/LICENSE-APACHE"
    printf '\n\n'
    CARGO_BUILD_TARGET=x86_64-pc-windows-gnu "$root/deploy/dist/third_party.py" licenses quire-node
} | sed 's/\r*$/\r/' >"$work/LICENSES.txt"

cp "$root/deploy/windows/quire.wxs" "$work"
(cd "$work" && wixl --arch x64 --define "Version=$product_version" --output "$msi" quire.wxs)
statements | while read -r statement; do
    msibuild "$work/$msi" -q "$statement" || fail "tables.sql: $statement"
done
sign "$work/$msi"

mkdir -p "$out"
rm -f "$out"/quire-*-x64.msi
cp "$work/quire.exe" "$work/$msi" "$out"
stat --format '%10s  %n' "$out/quire.exe" "$out/$msi"
