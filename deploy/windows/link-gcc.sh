#!/bin/bash
# The linker for Windows. rustc tells the kind of a linker from its name.
#
# It adds what RocksDB needs, statically, so that quire.exe needs no DLL of MinGW. The main thread gets as much stack as on Linux.
# The two products get a version resource, from the variables that Cargo sets for the compiler.
set -euo pipefail

case ${CARGO_BIN_NAME:-} in
    quire) description="Quire node" ;;
    quire-updater) description="Quire updater" ;;
    *) description= ;;
esac

resource=()
if [ -n "$description" ]; then
    work=$(mktemp -d)
    trap 'rm -rf "$work"' EXIT
    numbers=$CARGO_PKG_VERSION_MAJOR,$CARGO_PKG_VERSION_MINOR,$CARGO_PKG_VERSION_PATCH,0
    sed -e '/^ *\/\//d' -e "s/@NUMBERS@/$numbers/; s/@VERSION@/$CARGO_PKG_VERSION/; s/@NAME@/$CARGO_BIN_NAME/" \
        -e "s/@DESCRIPTION@/$description/" "$(dirname "${BASH_SOURCE[0]}")/version.rc" >"$work/version.rc"
    x86_64-w64-mingw32-windres --preprocessor cat --output-format coff "$work/version.rc" "$work/version.o"
    resource=("$work/version.o")
fi

x86_64-w64-mingw32-gcc-posix "$@" "${resource[@]}" -Wl,-Bstatic -Wl,--stack,8388608 -Wl,--no-insert-timestamp \
    -Wl,--start-group -lstdc++ -lwinpthread -lgcc_eh -lgcc -lmingwex -lmingw32 -lmsvcrt -lkernel32 -lrpcrt4 -lshlwapi -Wl,--end-group
