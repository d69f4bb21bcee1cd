#!/bin/bash
# Cargo with a compiled RocksDB, because the crate's own build of it takes half an hour. ROCKSDB_LIB_DIR names another.
#
# With --release, the programs link RocksDB statically and contain no path of this machine, so that every release build can be
# packaged and is reproducible. Other builds link Debian's RocksDB where it is installed, and compile the workspace with clippy's
# driver. One pass then both lints and builds, and tests and programs share what is compiled.
set -euo pipefail
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
[ -n "${ROCKSDB_LIB_DIR:-}" ] || unset ROCKSDB_LIB_DIR

if [[ " $* " == *" --release "* ]]; then
    if [ -z "${ROCKSDB_LIB_DIR:-}" ]; then
        ROCKSDB_LIB_DIR=$("$root/deploy/dist/rocksdb.sh")
        export ROCKSDB_LIB_DIR ROCKSDB_STATIC=1
    fi
    # Cargo already names the workspace's own files by relative paths.
    for map in "${CARGO_HOME:-$HOME/.cargo}/registry/src=/cargo" "${CARGO_TARGET_DIR:-$root/target}=/target" \
        "$(rustc --print sysroot)/lib/rustlib/src/rust=/rustc/$(rustc -vV | sed -n 's/^commit-hash: //p')"; do
        export RUSTFLAGS="${RUSTFLAGS:-} --remap-path-prefix=$map" CFLAGS="${CFLAGS:-} -ffile-prefix-map=$map"
    done
    # ahash, with which Rhai hashes the names of functions, otherwise compiles random numbers in.
    export CONST_RANDOM_SEED=quire
    # Otherwise all SQLite connections share one mutex for allocations, and one for their page caches.
    export LIBSQLITE3_FLAGS="-DSQLITE_DEFAULT_MEMSTATUS=0 -USQLITE_ENABLE_MEMORY_MANAGEMENT"
else
    library=/usr/lib/$(uname -m)-linux-gnu/librocksdb.so
    if [ -z "${ROCKSDB_LIB_DIR:-}" ] && [ -e "$library" ]; then export ROCKSDB_LIB_DIR=${library%/*}; fi
    export RUSTC_WORKSPACE_WRAPPER=${RUSTC_WORKSPACE_WRAPPER-clippy-driver}
    # Optimised crates compile sooner without it. As a profile's setting, it would give a crate another hash whenever a
    # selection of targets uses it only in macros, and Cargo would compile the dependencies again.
    [[ " $* " == *" --profile "* ]] || export RUSTFLAGS="${RUSTFLAGS:-} -C lto=off"
    # jemalloc's own flags ask for all debug information.
    export CFLAGS="-g0 ${CFLAGS:-}"
fi
# On ARM a page has up to 64 KB, and jemalloc must be built for the largest.
if [ "$(uname -m)" = aarch64 ]; then export JEMALLOC_SYS_WITH_LG_PAGE=16; fi
exec cargo "$@"
