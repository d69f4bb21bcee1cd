#!/bin/bash
# `make windows-test`: quire.exe and its installer under Wine, as root.
#
#     run.sh EXE PROGRAMS [discover|installer|cluster|enroll]...
#
# PROGRAMS has quire, quire-admin and quire-fleet for Linux. All processes run in a network namespace without a route out, and in a
# PID namespace that ends them. KEEP=1 keeps the logs and the Wine prefix.
set -euo pipefail

[ $# -ge 2 ] || { echo "usage: $0 EXE PROGRAMS [discover|installer|cluster|enroll]..." >&2; exit 2; }
exe=$(realpath "$1") programs=$(realpath "$2")
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
isolated=(unshare --net --pid --fork --mount-proc --kill-child)
"${isolated[@]}" true || { echo "windows-test: cannot create namespaces; run it as root" >&2; exit 1; }

work=$(mktemp -d -t quire-windows.XXXXXX)
trap 'if [ -n "${KEEP:-}" ]; then echo "windows-test: kept $work" >&2; else rm -rf "$work"; fi' EXIT

echo "== Build and sign the installers"
openssl rand -hex 16 >"$work/password"
openssl req -x509 -newkey rsa:2048 -nodes -days 2 -subj "/CN=Quire test" -addext extendedKeyUsage=codeSigning \
    -keyout "$work/key.pem" -out "$work/certificate.pem" 2>/dev/null
openssl pkcs12 -export -inkey "$work/key.pem" -in "$work/certificate.pem" -passout "file:$work/password" -out "$work/signer.p12"
export WINDOWS_CERTIFICATE=$work/signer.p12 WINDOWS_PASSWORD_FILE=$work/password WINDOWS_TIMESTAMP_URL=
deploy/windows/msi.sh "$exe" "$work/current"
deploy/windows/msi.sh "$exe" "$work/rebuilt" >/dev/null
deploy/windows/msi.sh --version 99.0.0 "$exe" "$work/newer" >/dev/null
for file in "$work"/current/*; do
    osslsigncode verify -CAfile "$work/certificate.pem" -in "$file" >"$work/verify.log" 2>&1 || { cat "$work/verify.log" >&2; exit 1; }
done
x86_64-w64-mingw32-gcc-posix -shared -o "$work/bcryptprimitives.dll" tests/windows/bcryptprimitives.c

# The shell stays process 1, and reaps the processes that Wine detaches.
# shellcheck disable=SC2016
"${isolated[@]}" bash -c '"$@"; exit $?' init python3 -B -u tests/windows/main.py "$work" "$programs" "${@:3}" </dev/null
