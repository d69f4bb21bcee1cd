#!/bin/bash
# Prints the directory of a static librocksdb.a, for ROCKSDB_LIB_DIR. The first run compiles the sources that librocksdb-sys
# bundles as one translation unit, which parses each header only once.
#
# CXX and AR name another toolchain, for Linux or MinGW. The library is kept outside target/, in QUIRE_CACHE
# (~/.cache/quire), under a hash of the compiler, the flags and the sources' versions.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

cxx=${CXX:-g++}
target=$("$cxx" -dumpmachine)
metadata=$(cargo metadata --locked --format-version 1)

# crate NAME: the directory of the locked version's sources.
crate() { jq -er --arg name "$1" '.packages[] | select(.name == $name) | .manifest_path | rtrimstr("/Cargo.toml")' <<<"$metadata"; }
rocksdb=$(crate librocksdb-sys)
lz4=$(crate lz4-sys)
zstd=$(crate zstd-sys)

# The defines are those of the crate's build.rs. Without -march, the code runs on every processor of the architecture.
# GCC 13 and later need <cstdint>, which these sources do not include.
flags=(-std=c++20 -O2 -w -ffunction-sections -fdata-sections -include cstdint -frandom-seed=rocksdb
    -DNDEBUG=1 -DLZ4=1 -DZSTD=1 -DHAVE_ALIGNED_NEW -DHAVE_UINT128_EXTENSION)
mapfile -t sources < <(grep -vx util/build_version.cc "$rocksdb/rocksdb_lib_sources.txt" | grep .)
prelude=
old_symbol=
case $target in
    *-linux | *-linux-*)
        flags+=(-fPIC -DOS_LINUX -DROCKSDB_PLATFORM_POSIX -DROCKSDB_LIB_IO_POSIX
            -DROCKSDB_{SCHED_GETCPU,AUXV_GETAUXVAL,FALLOCATE,RANGESYNC}_PRESENT)
        # The default version of std::condition_variable::wait is newer than the C++ library of RHEL 9.
        old_symbol=_ZNSt18condition_variable4waitERSt11unique_lockISt5mutexE@GLIBCXX_3.4.11
        ;;
    *-mingw32)
        flags+=("-Wa,-mbig-obj" -DDWIN32 -DOS_WIN -D_MBCS -DWIN64 -DNOMINMAX -DROCKSDB_WINDOWS_UTF8_FILENAMES
            -D_POSIX_C_SOURCE=1 -D_WIN32_WINNT=_WIN32_WINNT_VISTA)
        # MinGW frees a thread's variables before it runs their destructors, so that of the performance counters would
        # corrupt the heap when a thread ends.
        flags+=(-DNPERF_CONTEXT)
        mapfile -t sources < <(printf '%s\n' "${sources[@]}" | grep -v '_posix\.cc$')
        sources+=(port/win/{env_default,port_win,xpress_win,io_win,win_thread,env_win,win_logger}.cc)
        # In one translation unit, RocksDB's own CreateFile would hide that of Windows.
        prelude=$'#include "port/port.h"\nnamespace rocksdb::port { using ::CreateFileA; }'
        ;;
    *) echo "rocksdb.sh: $cxx compiles for $target; set CXX to a compiler for Linux or MinGW" >&2; exit 1 ;;
esac

key=$({ "$cxx" --version; echo "${flags[*]} ${rocksdb##*/} ${lz4##*/} ${zstd##*/}$old_symbol"; } | sha256sum | cut -c1-12)
directory=${QUIRE_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/quire}/rocksdb-$target-$key
mkdir -p "$directory"
# A second run waits for the first.
exec 9>"$directory/lock"
flock 9
if [ ! -e "$directory/librocksdb.a" ]; then
    echo "rocksdb.sh: compiling RocksDB once, into $directory" >&2
    # Relative names keep this machine's paths out of __FILE__.
    cd "$rocksdb/rocksdb"
    { echo -n "${prelude:+$prelude$'\n'}"; printf '#include "%s"\n' "${sources[@]}" ../build_version.cc; } |
        "$cxx" "${flags[@]}" -I. -Iinclude -Ithird-party/gtest-1.8.1/fused-src -I"$lz4/liblz4/lib" -I"$zstd/zstd/lib" \
            -x c++ -c - -o "$directory/rocksdb.o"
    cd "$directory"
    [ -z "$old_symbol" ] || "$("$cxx" -print-prog-name=objcopy)" --redefine-sym "${old_symbol%@*}=$old_symbol" rocksdb.o
    rm -f partial.a
    "${AR:-ar}" rcsD partial.a rocksdb.o
    mv partial.a librocksdb.a
    rm rocksdb.o
fi
echo "$directory"
