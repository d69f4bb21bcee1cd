#!/bin/bash
# Upgrades the real programs of each release to this build, one at a time (tests/tests/e2e/upgrade.rs).
#
# The old programs are built once from the Git history into target/upgrade-test. QUIRE_OLD_PROGRAMS names a directory with a
# prebuilt `quire` and `quire-admin` of one release instead.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

# The commits of releases 0.1.0 to 0.10.0.
releases=(3c79560 51115114 2a4f7002 bd52ea1d dfe1c882 e1419770 a4a1345e a77a0c37 57571ffb 87b42e78)
work=$PWD/target/upgrade-test

build_release() {
    local commit=$1 old=$work/$1
    if ! git cat-file -e "$commit^{commit}" 2>/dev/null; then
        echo "upgrade-test: this checkout lacks commit $commit: run \`git fetch --unshallow\`, or set QUIRE_OLD_PROGRAMS" >&2
        exit 1
    fi
    rm -rf "$work/source"
    mkdir -p "$work/source" "$old.partial"
    # With the files' times of the commit, Cargo would keep what it built from the previous release.
    git archive "$commit" | tar -x --touch -C "$work/source"
    (
        cd "$work/source"
        # The RocksDB that the release shipped. The first one used the system's.
        if [ -x deploy/dist/rocksdb.sh ]; then
            ROCKSDB_LIB_DIR=$(deploy/dist/rocksdb.sh)
            export ROCKSDB_LIB_DIR ROCKSDB_STATIC=1
        fi
        CARGO_TARGET_DIR=$work/build deploy/cargo.sh build --locked --bin quire --bin quire-admin
    )
    cp "$work/build/debug/quire" "$work/build/debug/quire-admin" "$old.partial"
    mv "$old.partial" "$old"
}

if [ -n "${QUIRE_OLD_PROGRAMS:-}" ]; then
    folders=("$(realpath "$QUIRE_OLD_PROGRAMS")")
else
    folders=("${releases[@]/#/$work/}")
    for commit in "${releases[@]}"; do
        [ -d "$work/$commit" ] || build_release "$commit"
    done
    rm -rf "$work/source" "$work/build"
fi

# The rollback must open the files of the RocksDB that releases ship.
export QUIRE_STATIC_ROCKSDB=1
deploy/cargo.sh build --locked --bin quire --bin quire-admin
for old in "${folders[@]}"; do
    for program in quire quire-admin; do
        [ -x "$old/$program" ] || { echo "upgrade-test: $old/$program is missing" >&2; exit 1; }
    done
    QUIRE_OLD_PROGRAMS=$old deploy/cargo.sh test --locked --test e2e -- --ignored --nocapture --test-threads 1 upgrade::
done
