#!/bin/bash
# Writes SHA256SUMS.asc with SIGNING_KEY, a key in the caller's GnuPG keyring. Without that variable, it does nothing.
#
#     sign.sh DIRECTORY
#     sign.sh --check         only looks for the key, before a long build
#
# It runs outside the build's container, which has no access to the keyring.
set -euo pipefail

[ $# = 1 ] || { echo "usage: $0 DIRECTORY|--check" >&2; exit 2; }
[ -n "${SIGNING_KEY:-}" ] || exit 0
gpg --list-secret-keys -- "$SIGNING_KEY" >/dev/null 2>&1 || {
    echo "dist: GnuPG has no secret key $SIGNING_KEY; \`gpg --list-secret-keys\` shows those that SIGNING_KEY can name" >&2
    exit 1
}
[ "$1" = --check ] || gpg --yes --local-user "$SIGNING_KEY" --armor --detach-sign -- "$1/SHA256SUMS"
