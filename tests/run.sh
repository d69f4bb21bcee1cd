#!/bin/bash
# Runs the workspace's tests with nextest, and one PostgreSQL server for all of them. Arguments go to `cargo nextest run`.
#
# The workspace is compiled by clippy's driver, so one pass both lints and builds it. `cargo clippy` would analyse every
# dependency and every crate again. --clippy, as the first argument, counts its result and that for Windows as two more tests.
#
# A test that skips itself passes in nextest's summary (tests/support/src/skip.rs). The last line printed here counts it as
# skipped instead.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
cargo nextest --version >/dev/null 2>&1 || { echo "run.sh: nextest is not installed; run \`make setup\`" >&2; exit 1; }

scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
export QUIRE_SKIP_LOG=$scratch/skipped
touch "$QUIRE_SKIP_LOG" "$scratch/clippy-results"

cargo_with_clippy() { RUSTC_WORKSPACE_WRAPPER=clippy-driver deploy/cargo.sh "$@"; }

# usage: record_clippy NAME COMMAND...
# Cargo repeats the warnings of a crate that is already compiled.
record_clippy() {
    local result=passed
    "${@:2}" --locked --color never 2>&1 | tee "$scratch/clippy"
    if grep -qE '^warning: .* generated [0-9]+ warning' "$scratch/clippy"; then
        result=failed
        grep -vE '^ +(Checking|Compiling|Executable) ' "$scratch/clippy" >>"$scratch/clippy-errors"
    fi
    echo "$result: $1" >>"$scratch/clippy-results"
}

if [ "${1:-}" = --clippy ]; then
    shift
    record_clippy clippy cargo_with_clippy test --no-run --workspace --timings
    if deploy/windows/cargo.sh installed; then
        record_clippy "clippy for Windows" deploy/windows/cargo.sh clippy -p quire-node -p quire-platform -p quire-updater
    else
        # Its toolchain is optional, also under QUIRE_REQUIRE_ALL=1. As with a test, a skip first counts as a pass.
        printf 'clippy for Windows\twindows: no toolchain; deploy/setup.sh windows installs it\n' >>"$QUIRE_SKIP_LOG"
        echo "passed: clippy for Windows" >>"$scratch/clippy-results"
    fi
fi

# The server ends when its input closes, with this script.
coproc tests/support/postgres.sh server off
read -r state directory <&"${COPROC[0]}"
if [ "$state" = ready ]; then export QUIRE_TEST_POSTGRES=$directory; fi

status=0
cargo_with_clippy nextest run --workspace --locked --color never "$@" 2>&1 | tee "$scratch/output" || status=$?
# A build that failed has no summary.
grep -qE '^ +Summary ' "$scratch/output" || exit "$status"

echo "slowest tests; target/nextest/*/junit.xml has the time of each:"
sed -nE 's/^ +[A-Z-]+ \[ *([0-9.]+)s\] (\([^)]*\) )?/\1 /p' "$scratch/output" | grep -v ' tests\? run' |
    sort -rn | awk '!seen[$2 $3]++ && ++n <= 10 { printf "%7.1f s  %s %s\n", $1, $2, $3 }' || true
sort -u "$QUIRE_SKIP_LOG" | sed 's/^/skipped: /'
if grep -q ^failed "$scratch/clippy-results"; then
    cat "$scratch/clippy-errors"
    grep ^failed "$scratch/clippy-results"
    status=1
fi

# The sum of the numbers before a word in nextest's summary, and of clippy's results.
count() {
    { grep -E '^ +Summary ' "$scratch/output"; sed 's/^/1 /' "$scratch/clippy-results"; } |
        { grep -oE "[0-9]+ ($1)" || true; } | awk '{ sum += $1 } END { print sum + 0 }'
}
skipped=$(cut -f1 "$QUIRE_SKIP_LOG" | sort -u | wc -l)
echo "$(($(count passed) - skipped)) passed, $(count 'failed|exec failed|timed out') failed, $skipped skipped"
exit "$status"
