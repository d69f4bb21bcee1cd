#!/bin/bash
# Cargo for Windows, with MinGW: `cargo.sh build --release --bin quire`. `cargo.sh installed` only tests for the toolchain.
#
# Without rustup's standard library for the target, Cargo compiles it from the sources that `deploy/setup.sh windows` fetched.
set -euo pipefail
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
target=x86_64-pc-windows-gnu
mingw=x86_64-w64-mingw32
library=${QUIRE_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/quire}/rust-src-$(rustc -V | cut -d' ' -f2)/lib/rustlib/src/rust/library

options=(--target "$target")
if [ -d "$(rustc --print sysroot)/lib/rustlib/$target" ]; then
    has_std=true
elif [ -d "$library" ]; then
    has_std=true
    options+=("-Zbuild-std=std,panic_unwind")
    export RUSTC_BOOTSTRAP=1 __CARGO_TESTS_ONLY_SRC_ROOT=$library
else
    has_std=false
fi
if ! $has_std || ! command -v "$mingw-g++-posix" >/dev/null; then
    [ "$1" = installed ] || echo "cargo.sh: the toolchain for Windows is missing; run deploy/setup.sh windows" >&2
    exit 1
fi
[ "$1" != installed ] || exit 0

export CC_x86_64_pc_windows_gnu=$mingw-gcc-posix CXX_x86_64_pc_windows_gnu=$mingw-g++-posix
# libclang, which generates RocksDB's bindings, does not find its own headers for this target.
BINDGEN_EXTRA_CLANG_ARGS_x86_64_pc_windows_gnu=-I$("$mingw-gcc-posix" -print-file-name=include)
export BINDGEN_EXTRA_CLANG_ARGS_x86_64_pc_windows_gnu
export CARGO_TARGET_X86_64_PC_WINDOWS_GNU_LINKER=$root/deploy/windows/link-gcc.sh
# A directory of its own, so that these settings never make Cargo rebuild for Linux.
export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$root/target}/windows
if [[ $1 == check || $1 == clippy || ($* == *quire-updater* && $* != *quire-node*) ]]; then
    # RocksDB is not linked, so any directory keeps its crate from compiling it.
    export ROCKSDB_LIB_DIR=$CARGO_TARGET_DIR
else
    ROCKSDB_LIB_DIR=$(CXX=$mingw-g++-posix AR=$mingw-ar "$root/deploy/dist/rocksdb.sh")
    export ROCKSDB_LIB_DIR ROCKSDB_STATIC=1
fi
export RUSTFLAGS="${RUSTFLAGS:-} --remap-path-prefix=$library=/rustc/library"
exec "$root/deploy/cargo.sh" "$1" "${options[@]}" "${@:2}"
