#!/bin/bash
# Upgrades the real programs of release 0.1.0 to this build, one at a time (tests/tests/e2e/upgrade.rs).
#
# The old programs are built once from the Git history into target/upgrade-test. QUIRE_OLD_PROGRAMS names a directory with a
# prebuilt `quire` and `quire-admin` instead.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

release=3c79560
work=$PWD/target/upgrade-test
old=${QUIRE_OLD_PROGRAMS:-$work/$release}

if [ -z "${QUIRE_OLD_PROGRAMS:-}" ] && [ ! -d "$old" ]; then
    if ! git cat-file -e "$release^{commit}" 2>/dev/null; then
        echo "upgrade-test: this checkout lacks commit $release: run \`git fetch --unshallow\`, or set QUIRE_OLD_PROGRAMS" >&2
        exit 1
    fi
    mkdir -p "$work/source" "$old.partial"
    git archive "$release" | tar -x -C "$work/source"
    (cd "$work/source" && CARGO_TARGET_DIR=$work/build deploy/cargo.sh build --locked --bin quire --bin quire-admin)
    cp "$work/build/debug/quire" "$work/build/debug/quire-admin" "$old.partial"
    mv "$old.partial" "$old"
    rm -rf "$work/source" "$work/build"
fi
for program in quire quire-admin; do
    [ -x "$old/$program" ] || { echo "upgrade-test: $old/$program is missing" >&2; exit 1; }
done

QUIRE_OLD_PROGRAMS=$(realpath "$old")
export QUIRE_OLD_PROGRAMS
deploy/cargo.sh build --locked --bin quire --bin quire-admin
exec deploy/cargo.sh test --locked --workspace --test e2e -- --ignored --nocapture --test-threads 1 upgrade::
