#!/bin/bash
# `make windows`: writes quire.exe and its installer, quire-VERSION-x64.msi, to the directory OUT.
#
#     msi.sh [--version X.Y.Z] EXE OUT
#
# quire-updater.exe must be beside EXE. Both programs and the MSI are signed with one of these:
#
# - WINDOWS_SIGN_COMMAND, a shell command that signs the file in its last argument in place.
# - WINDOWS_CERTIFICATE, a PKCS #12 file. WINDOWS_PASSWORD_FILE holds its password, and WINDOWS_TIMESTAMP_URL names an RFC 3161
#   server.
#
# With RELEASE_KEY, OUT also gets the signed manifest for updates.
set -euo pipefail
umask 022
fail() { echo "msi.sh: $*" >&2; exit 1; }

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
version=$(sed -n 's/^version = "\(.*\)"$/\1/p' "$root/Cargo.toml")
if [ "${1:-}" = --version ] && [ $# -ge 2 ]; then version=$2 && shift 2; fi
[ $# = 2 ] || { echo "usage: $0 [--version X.Y.Z] EXE OUT" >&2; exit 2; }
exe=$1 updater=$(dirname "$1")/quire-updater.exe out=$2 msi=quire-$version-x64.msi
# Windows Installer compares three numbers, so a pre-release counts as its release.
[[ $version =~ ^([0-9]+\.[0-9]+\.[0-9]+)([-+].*)?$ ]] || fail "the version $version is not of the form X.Y.Z"
product_version=${BASH_REMATCH[1]}
IFS=. read -r major minor patch <<<"$product_version"
((major < 128 && minor < 256 && patch < 65536)) || fail "the version $version is beyond 127.255.65535"
version_number=$((major << 24 | minor << 16 | patch))

for file in "$exe" "$updater" "${WINDOWS_CERTIFICATE:-}" "${WINDOWS_PASSWORD_FILE:-}"; do
    [ -z "$file" ] || [ -r "$file" ] || fail "cannot read $file"
done
if [ -z "${WINDOWS_CERTIFICATE:-}" ] && [ -n "${WINDOWS_PASSWORD_FILE:-}${WINDOWS_TIMESTAMP_URL:-}" ]; then
    fail "WINDOWS_PASSWORD_FILE and WINDOWS_TIMESTAMP_URL need WINDOWS_CERTIFICATE"
fi
[[ -z ${WINDOWS_SIGN_COMMAND:-} || -z ${WINDOWS_CERTIFICATE:-} ]] || fail "set either WINDOWS_SIGN_COMMAND or WINDOWS_CERTIFICATE"
imports=$(x86_64-w64-mingw32-objdump -p "$exe" "$updater" | sed -n 's/^\tDLL Name: //p')
if missing=$(grep -i '^lib' <<<"$imports"); then fail "a program needs a DLL of MinGW, which Windows lacks: $missing"; fi

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# sign FILE: in place, if there is a command or a certificate.
sign() {
    if [ -n "${WINDOWS_SIGN_COMMAND:-}" ]; then
        # Messages leave the command out, because it may hold a PIN.
        (eval "$WINDOWS_SIGN_COMMAND \"\$1\"") >&2 || fail "WINDOWS_SIGN_COMMAND failed for ${1##*/}"
        osslsigncode extract-signature -in "$1" -out "$1.p7" >/dev/null 2>&1 ||
            fail "WINDOWS_SIGN_COMMAND left ${1##*/} unsigned; it must sign its last argument in place"
    fi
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
install -m 755 "$updater" "$work/quire-updater.exe"
sign "$work/quire.exe"
sign "$work/quire-updater.exe"
{
    printf 'Quire is licensed under the MIT licence or the Apache License 2.0, at your option.\n\n'
    cat "$root/LICENSE-MIT" "$root/LICENSE-APACHE"
    printf '\n\n'
    CARGO_BUILD_TARGET=x86_64-pc-windows-gnu "$root/deploy/dist/third_party.py" licenses quire-node
} | sed 's/\r*$/\r/' >"$work/LICENSES.txt"

cp "$root/deploy/windows/quire.wxs" "$work"
(cd "$work" && wixl --arch x64 --define "Version=$product_version" --define "VersionNumber=$version_number" --output "$msi" quire.wxs)
statements | while read -r statement; do
    msibuild "$work/$msi" -q "$statement" || fail "tables.sql: $statement"
done
# wixl does not read the programs' version resources.
msibuild "$work/$msi" -q "UPDATE \`File\` SET \`Version\` = '$product_version.0', \`Language\` = '1033' WHERE \`File\` <> 'LICENSES.txt'"
sign "$work/$msi"

mkdir -p "$out"
rm -f "$out"/quire-*-x64.msi
cp "$work/quire.exe" "$work/$msi" "$out"
[ -z "${RELEASE_KEY:-}" ] || "$root/deploy/dist/manifest.sh" "$version" x86_64-windows "$out" "$out/quire.exe" "$out/$msi"
stat --format '%10s  %n' "$out/quire.exe" "$out/$msi"
