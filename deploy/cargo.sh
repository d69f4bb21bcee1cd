#!/bin/bash
# Cargo for the builds that differ from the default one:
#
#     --release                 RocksDB is static, the heap is jemalloc, and the programs contain no path of this machine. Every
#                               release build can thus be packaged, and is reproducible.
#     QUIRE_FULL_BUILD=1        The build of CI and of the full tier of tests: .cargo/full.toml.
#     QUIRE_JEMALLOC=1          With it, also the heap of the releases. `make test-full` sets it.
#     QUIRE_STATIC_ROCKSDB=1    A debug build with the RocksDB of the releases.
#
# ROCKSDB_LIB_DIR names another RocksDB. Every build runs only as many compilers as the memory allows (jobs.sh).
set -euo pipefail
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
arguments=" $* "

# An optimised crate is compiled as one unit (Cargo.toml), which takes more memory.
if [[ $arguments == *" --release "* || $arguments == *" --profile "* ]]; then export QUIRE_CRATE_MEGABYTES=6000; fi
jobs=$("$root/deploy/jobs.sh")
# With memory for only one large crate, small ones still fit beside it. Cargo compiles nothing again for another wrapper.
if [[ $jobs == 1 && -z ${RUSTC_WRAPPER:-} ]]; then
    jobs=$("$root/deploy/jobs.sh" --one-large)
    [ "$jobs" = 1 ] || export RUSTC_WRAPPER=$root/deploy/rustc-wrapper.sh
fi
export CARGO_BUILD_JOBS=$jobs

if [ -z "${ROCKSDB_LIB_DIR:-}" ]; then
    unset ROCKSDB_LIB_DIR
    if [[ $arguments == *" --release "* || -n ${QUIRE_STATIC_ROCKSDB:-} ]]; then
        ROCKSDB_LIB_DIR=$("$root/deploy/dist/rocksdb.sh")
        export ROCKSDB_LIB_DIR ROCKSDB_STATIC=1
    else
        "$root/deploy/find-rocksdb.sh"
    fi
fi

jemalloc=(--features quire-node/jemalloc)
# Cargo refuses a feature of a package that is not selected.
if [[ $arguments =~ \ (-p|--package) && $arguments != *quire-node* ]]; then jemalloc=(); fi

options=()
if [[ $arguments == *" --release "* ]]; then
    options=("${jemalloc[@]}")
    # Cargo already names the workspace's own files by relative paths.
    for map in "${CARGO_HOME:-$HOME/.cargo}/registry/src=/cargo" "${CARGO_TARGET_DIR:-$root/target}=/target" \
        "$(rustc --print sysroot)/lib/rustlib/src/rust=/rustc/$(rustc -vV | sed -n 's/^commit-hash: //p')"; do
        export RUSTFLAGS="${RUSTFLAGS:-} --remap-path-prefix=$map" CFLAGS="${CFLAGS:-} -ffile-prefix-map=$map"
    done
    # ahash, with which Rhai hashes the names of functions, otherwise compiles random numbers in.
    export CONST_RANDOM_SEED=quire
    # Otherwise all SQLite connections share one mutex for allocations, and one for their page caches.
    export LIBSQLITE3_FLAGS="-DSQLITE_DEFAULT_MEMSTATUS=0 -USQLITE_ENABLE_MEMORY_MANAGEMENT"
elif [[ $arguments == *" --profile "* ]]; then
    options=("${jemalloc[@]}")
    # Even if empty, it replaces the flags of .cargo/config.toml.
    export RUSTFLAGS=${RUSTFLAGS:-}
elif [ -n "${QUIRE_FULL_BUILD:-}" ]; then
    options=(--config "$root/.cargo/full.toml")
    [ -z "${QUIRE_JEMALLOC:-}" ] || options+=("${jemalloc[@]}")
fi
# On ARM a page has up to 64 KB, and jemalloc must be built for the largest.
if [ "$(uname -m)" = aarch64 ]; then export JEMALLOC_SYS_WITH_LG_PAGE=16; fi

case ${1:-} in
    build | check | run | test) exec cargo "$1" "${options[@]}" "${@:2}" ;;
    nextest) exec cargo "${@:1:2}" "${options[@]}" "${@:3}" ;;
    *) exec cargo "$@" ;;
esac
