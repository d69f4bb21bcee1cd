#!/bin/bash
# Upgrades the real programs of the previous release to this build, one at a time (tests/tests/e2e/upgrade.rs).
#
# The old programs are built once from the Git history into target/upgrade-test. QUIRE_OLD_PROGRAMS names a directory with a
# prebuilt `quire` and `quire-admin` instead.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

# Release 0.10.0.
commit=87b42e78
work=$PWD/target/upgrade-test
old=$(realpath -m "${QUIRE_OLD_PROGRAMS:-$work/$commit}")

# The RocksDB that releases ship, so that the rollback opens its files.
export QUIRE_STATIC_ROCKSDB=1

build_release() {
    if ! git cat-file -e "$commit^{commit}" 2>/dev/null; then
        echo "upgrade-test: this checkout lacks commit $commit: run \`git fetch --unshallow\`, or set QUIRE_OLD_PROGRAMS" >&2
        exit 1
    fi

    rm -rf "$work/source"
    mkdir -p "$work/source" "$old.partial"
    # Without its own toolchain file, the old source is built with the Rust of this checkout.
    git archive "$commit" | tar -x -C "$work/source" --exclude rust-toolchain.toml
    (cd "$work/source" && CARGO_TARGET_DIR=$work/build deploy/cargo.sh build --locked --bin quire --bin quire-admin)

    cp "$work/build/debug/quire" "$work/build/debug/quire-admin" "$old.partial"
    mv "$old.partial" "$old"
    rm -rf "$work/source" "$work/build"
}

[[ -n ${QUIRE_OLD_PROGRAMS:-} || -d $old ]] || build_release
for program in quire quire-admin; do
    [ -x "$old/$program" ] || { echo "upgrade-test: $old/$program is missing" >&2; exit 1; }
done

deploy/cargo.sh build --locked --bin quire --bin quire-admin
QUIRE_OLD_PROGRAMS=$old deploy/cargo.sh test --locked --test e2e -- --ignored --nocapture --test-threads 1 upgrade::
