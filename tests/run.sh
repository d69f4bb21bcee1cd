#!/bin/bash
# Runs the workspace's tests, with nextest where it is installed. Arguments go to the runner.
#
# A test that skips itself passes in the runner's own summary (tests/support/src/skip.rs). The last line printed here counts it
# as skipped instead.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
export QUIRE_SKIP_LOG=$scratch/skipped
touch "$QUIRE_SKIP_LOG"

if cargo nextest --version >/dev/null 2>&1; then
    runner=(nextest run)
else
    runner=(test --lib --bins --tests --no-fail-fast)
fi
status=0
deploy/cargo.sh "${runner[@]}" --workspace --locked --color never "$@" 2>&1 | tee "$scratch/output" || status=$?

# The sum of the numbers before a word in the runner's summary lines.
count() {
    { grep -E '^( +Summary |test result: )' "$scratch/output" || true; } |
        { grep -oE "[0-9]+ ($1)" || true; } | awk '{ sum += $1 } END { print sum + 0 }'
}
sort -u "$QUIRE_SKIP_LOG" | sed 's/^/skipped: /'
skipped=$(cut -f1 "$QUIRE_SKIP_LOG" | sort -u | wc -l)
# A build that failed has no summary.
if [ "$(count 'passed|failed')" -gt 0 ]; then
    echo "$(($(count passed) - skipped)) passed, $(count 'failed|timed out') failed, $skipped skipped"
fi
exit "$status"
