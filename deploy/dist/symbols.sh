#!/bin/bash
# Fails if a program needs a newer C, C++ or OpenSSL library than RHEL 9 has.
#
#     symbols.sh PROGRAM...
set -euo pipefail

for program in "$@"; do
    needed=$(readelf --version-info "$program")
    for limit in GLIBC_2.34 GLIBCXX_3.4.29 CXXABI_1.3.13 GCC_7.0.0 OPENSSL_3.0.0; do
        newest=$({ grep -oE "\b${limit%_*}_[0-9.]+" <<<"$needed" || true; echo "$limit"; } | sort -V | tail -n 1)
        [ "$newest" != "$limit" ] || continue

        echo "${program##*/} needs $newest, and RHEL 9 has $limit. Build with \`make dist\` on Debian 12 or in its container, or avoid these:" >&2
        nm --dynamic --demangle "$program" | grep -F "@$newest" >&2
        exit 1
    done
done
