#!/bin/bash
# `make windows-test`: quire.exe and its installer under Wine, as root.
#
#     run.sh EXE PROGRAMS [PART]...
#
# PROGRAMS has quire, quire-admin and quire-fleet for Linux. All processes run in a network namespace without a route out, and in a
# PID namespace that ends them. KEEP=1 keeps the logs and the Wine prefix.
#
# main.py lists the parts. `service` and `updater` need only quire-updater.exe and examples/stand_in_node.exe in the directory of EXE.
set -euo pipefail

[ $# -ge 2 ] || { echo "usage: $0 EXE PROGRAMS [PART]..." >&2; exit 2; }
exe=$(realpath "$1") programs=$(realpath "$2")
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
isolated=(unshare --net --pid --fork --mount-proc --kill-child)
"${isolated[@]}" true || { echo "windows-test: cannot create namespaces; run it as root" >&2; exit 1; }

work=$(mktemp -d -t quire-windows.XXXXXX)
trap 'if [ -n "${KEEP:-}" ]; then echo "windows-test: kept $work" >&2; else rm -rf "$work"; fi' EXIT

echo "== RocksDB has no performance counters for each thread"
# The crash that they cause is too rare for a test of the program (deploy/dist/rocksdb.sh).
library=$(CXX=x86_64-w64-mingw32-g++-posix AR=x86_64-w64-mingw32-ar deploy/dist/rocksdb.sh)
x86_64-w64-mingw32-nm "$library/librocksdb.a" >"$work/symbols"
! grep '__emutls_v.*perf_context' "$work/symbols" || { echo "windows-test: their destructor reads freed memory" >&2; exit 1; }

echo "== Build and sign the installers"
openssl rand -hex 16 >"$work/password"
openssl req -x509 -newkey rsa:2048 -nodes -days 2 -subj "/CN=Quire test" -addext extendedKeyUsage=codeSigning \
    -keyout "$work/key.pem" -out "$work/certificate.pem" 2>/dev/null
openssl pkcs12 -export -inkey "$work/key.pem" -in "$work/certificate.pem" -passout "file:$work/password" -out "$work/signer.p12"
openssl genpkey -algorithm ed25519 -out "$work/publisher.pem"
unset WINDOWS_SIGN_COMMAND WINDOWS_CERTIFICATE WINDOWS_PASSWORD_FILE WINDOWS_TIMESTAMP_URL "${!RELEASE_@}"
with_certificate=(env "WINDOWS_CERTIFICATE=$work/signer.p12" "WINDOWS_PASSWORD_FILE=$work/password")
if [[ $# == 2 || ${*:3} =~ discover|usb|causes|installer|cluster|enroll|acceptance ]]; then
    "${with_certificate[@]}" deploy/windows/msi.sh "$exe" "$work/current"
    "${with_certificate[@]}" deploy/windows/msi.sh "$exe" "$work/rebuilt" >/dev/null
    "${with_certificate[@]}" deploy/windows/msi.sh --version 99.0.0 "$exe" "$work/newer" >/dev/null
fi

# package_stand_in VERSION COMMAND...: the stand-in's release, built under a command such as `env`.
package_stand_in() {
    LC_ALL=C sed "s/stand-in-release 00.0.0/stand-in-release $1/" "$work/stand-in.exe" >"$work/quire.exe"
    RELEASE_KEY=$work/publisher.pem "${@:2}" deploy/windows/msi.sh --version "$1" "$work/quire.exe" "$work/$1" >/dev/null
}
x86_64-w64-mingw32-strip -o "$work/stand-in.exe" "${exe%/*}/examples/stand_in_node.exe"
x86_64-w64-mingw32-strip -o "$work/quire-updater.exe" "${exe%/*}/quire-updater.exe"
cat >"$work/sign.sh" <<END
osslsigncode sign -certs '$work/certificate.pem' -key '$work/key.pem' -in "\$1" -out "\$1.new" >/dev/null && mv "\$1.new" "\$1"
END
package_stand_in 10.0.0 "${with_certificate[@]}"
package_stand_in 11.0.0 env "WINDOWS_SIGN_COMMAND=sh '$work/sign.sh'"
refusal=$(package_stand_in 12.0.0 env WINDOWS_SIGN_COMMAND=true 2>&1) || true
[[ $refusal == *unsigned* ]] || { echo "windows-test: a command that signs nothing was accepted" >&2; exit 1; }
for file in "$work"/*/*.{exe,msi}; do
    osslsigncode verify -CAfile "$work/certificate.pem" -in "$file" >"$work/verify.log" 2>&1 || { cat "$work/verify.log" >&2; exit 1; }
done
x86_64-w64-mingw32-gcc-posix -shared -o "$work/bcryptprimitives.dll" tests/windows/bcryptprimitives.c
x86_64-w64-mingw32-gcc-posix -o "$work/pipe_echo.exe" tests/windows/pipe_echo.c

# The shell stays process 1, and reaps the processes that Wine detaches.
# shellcheck disable=SC2016
"${isolated[@]}" bash -c '"$@"; exit $?' init python3 -B -u tests/windows/main.py "$work" "$programs" "${@:3}" </dev/null
