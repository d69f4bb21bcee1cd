#!/bin/sh
# Cargo's RUSTC_WRAPPER on a machine with little memory (cargo.sh): the large crates compile one at a time.
#
# Those are the workspace's own, and the types of Chromium's protocol. Every other crate takes less than 1 GB.
case ${CARGO_PKG_NAME:-} in
    quire* | chromiumoxide_cdp) exec flock --close "$0" "$@" ;;
    *) exec "$@" ;;
esac
