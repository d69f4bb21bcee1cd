#!/bin/bash
# The checks that compile nothing: dependency policy, formatting, shellcheck, ruff, mypy and the manual's links.
#
# A check whose tool is missing is skipped, and named. With QUIRE_REQUIRE_ALL=1 it fails.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

# usage: if_installed PROGRAM ARGUMENT...
if_installed() {
    if command -v "$1" >/dev/null; then
        "$@"
        return
    fi
    echo "skipped: lint with ${1##*/}, which is not installed"
    [ "${QUIRE_REQUIRE_ALL:-}" != 1 ]
}

cargo deny --locked check licenses bans sources
cargo fmt --all --check

mapfile -t scripts < <(find deploy tests -name '*.sh' -not -path '*/target/*')
if_installed shellcheck .ci/run deploy/dist/debian/post* deploy/dist/debian/*.preinst "${scripts[@]}"

tests/python-setup.sh
if_installed target/ruff-venv/bin/ruff check --no-cache tests/openapi tests/usb tests/windows deploy/dist
if_installed target/ruff-venv/bin/mypy --strict --cache-dir target/mypy-cache deploy/dist tests/usb tests/windows

# The manual needs both tools.
if_installed mdbook --version
if_installed target/lychee-venv/bin/lychee --version
if command -v mdbook >/dev/null && [ -x target/lychee-venv/bin/lychee ]; then deploy/manual.sh; fi
