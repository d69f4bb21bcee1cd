#!/bin/bash
# Names a compiled RocksDB in .cargo/rocksdb.toml, because the crate's own build of it takes half an hour.
#
# That is the system's library from version 7.8 on, or else the static one of the releases, which compiles in minutes.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
file=.cargo/rocksdb.toml

system_directory() {
    local directory library
    for directory in "/usr/lib/$(uname -m)-linux-gnu" /usr/lib64 /usr/lib; do
        library=$(realpath -qe "$directory/librocksdb.so") || continue
        if printf '7.8\n%s\n' "${library##*.so.}" | sort --version-sort --check=quiet; then
            echo "$directory"
            return
        fi
    done
    return 1
}

if directory=$(system_directory); then
    static=
elif directory=$(deploy/dist/rocksdb.sh); then
    static='ROCKSDB_STATIC = "1"'
else
    echo "setup: there is no compiled RocksDB, so Cargo compiles the bundled one" >&2
    rm -f "$file"
    exit 0
fi

text=$(printf '# Written by deploy/find-rocksdb.sh.\n[env]\nROCKSDB_LIB_DIR = "%s"\n%s' "$directory" "$static")
mkdir -p .cargo
[ "$(cat "$file" 2>/dev/null)" = "$text" ] || echo "$text" >"$file"
