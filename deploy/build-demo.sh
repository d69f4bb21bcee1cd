#!/bin/bash
# Builds quire, quire-admin and the programs that the arguments name into target/debug, in the shortest time: without lints,
# optimisation, an incremental cache and jemalloc. The dependencies are compiled as for the tests, which reuse them.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

export RUSTC_WORKSPACE_WRAPPER='' CARGO_INCREMENTAL=0
exec deploy/cargo.sh build --locked --no-default-features --bin quire --bin quire-admin "$@" \
    --config profile.dev.package.quire-coordinator.opt-level=0 --config profile.dev.package.quire-proto.opt-level=0
