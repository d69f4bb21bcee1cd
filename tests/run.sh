#!/bin/bash
# Runs the workspace's tests, with nextest where it is installed. Arguments go to the runner.
# --windows-check, as the first argument, adds clippy for Windows as one more test.
#
# A test that skips itself passes in the runner's own summary (tests/support/src/skip.rs). The last line printed here counts it
# as skipped instead.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
export QUIRE_SKIP_LOG=$scratch/skipped
touch "$QUIRE_SKIP_LOG"

status=0 windows_passed=0 windows_failed=0
if [ "${1:-}" = --windows-check ]; then
    shift
    # Its toolchain is optional, also under QUIRE_REQUIRE_ALL=1. As with a test, a skip first counts as a pass.
    if deploy/windows/cargo.sh installed; then
        deploy/windows/cargo.sh clippy --locked -p quire-node -p quire-platform -- -D warnings || status=$?
    else
        printf 'clippy for Windows\twindows: no toolchain; deploy/setup.sh windows installs it\n' >>"$QUIRE_SKIP_LOG"
    fi
    windows_passed=$((status == 0)) windows_failed=$((status != 0))
fi

if cargo nextest --version >/dev/null 2>&1; then
    runner=(nextest run)
else
    runner=(test --lib --bins --tests --no-fail-fast)
fi
deploy/cargo.sh "${runner[@]}" --workspace --locked --color never "$@" 2>&1 | tee "$scratch/output" || status=$?

# The sum of the numbers before a word in the runner's summary lines.
count() {
    { grep -E '^( +Summary |test result: )' "$scratch/output" || true; } |
        { grep -oE "[0-9]+ ($1)" || true; } | awk '{ sum += $1 } END { print sum + 0 }'
}
sort -u "$QUIRE_SKIP_LOG" | sed 's/^/skipped: /'
[ "$windows_failed" = 0 ] || echo "failed: clippy for Windows; its messages are above the runner's"
skipped=$(cut -f1 "$QUIRE_SKIP_LOG" | sort -u | wc -l)
# A build that failed has no summary.
if [ "$(count 'passed|failed')" -gt 0 ]; then
    echo "$(($(count passed) + windows_passed - skipped)) passed, $(($(count 'failed|timed out') + windows_failed)) failed, $skipped skipped"
fi
exit "$status"
