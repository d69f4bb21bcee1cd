#!/bin/bash
# Runs the workspace's tests with nextest, and one PostgreSQL server for all of them. Arguments go to `cargo nextest run`.
#
# --clippy, as the first argument, adds clippy for Linux and for Windows as two more tests. They run at the lowest priority
# beside the others, which leave the processors idle for much of their time.
#
# A test that skips itself passes in nextest's summary (tests/support/src/skip.rs). The last line printed here counts it as
# skipped instead.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
cargo nextest --version >/dev/null 2>&1 || { echo "run.sh: nextest is not installed; run \`make setup\`" >&2; exit 1; }

scratch=$(mktemp -d)
# Each background job ends when this script does: the server when its input closes, and clippy by the signal to its group.
trap '[ -z "${clippy:-}" ] || kill -- "-$clippy" 2>/dev/null; rm -rf "$scratch"' EXIT
export QUIRE_SKIP_LOG=$scratch/skipped
touch "$QUIRE_SKIP_LOG" "$scratch/clippy-results"

# usage: run_clippy NAME CARGO ARGUMENT...
run_clippy() {
    local result=passed
    nice -n 19 "$2" clippy --locked "${@:3}" -- -D warnings >"$scratch/clippy" 2>&1 || result=failed
    [ $result = passed ] || grep -vE '^ +(Checking|Compiling) ' "$scratch/clippy" >>"$scratch/clippy-errors"
    echo "$result: $1" >>"$scratch/clippy-results"
}

all_clippy() {
    run_clippy clippy deploy/cargo.sh --workspace --all-targets
    if deploy/windows/cargo.sh installed; then
        run_clippy "clippy for Windows" deploy/windows/cargo.sh -p quire-node -p quire-platform -p quire-updater
    else
        # Its toolchain is optional, also under QUIRE_REQUIRE_ALL=1. As with a test, a skip first counts as a pass.
        printf 'clippy for Windows\twindows: no toolchain; deploy/setup.sh windows installs it\n' >>"$QUIRE_SKIP_LOG"
        echo "passed: clippy for Windows" >>"$scratch/clippy-results"
    fi
}

build=(--workspace --locked)
if [ "${1:-}" = --clippy ]; then
    shift
    # nextest gets the finished programs, because clippy then holds Cargo's lock.
    deploy/cargo.sh nextest list "${build[@]}" --list-type binaries-only --message-format json >"$scratch/programs.json"
    build=(--binaries-metadata "$scratch/programs.json")
    set -m
    all_clippy </dev/null &
    clippy=$!
    set +m
fi

coproc tests/support/postgres.sh server off
read -r state directory <&"${COPROC[0]}"
filter=() left_out=0
if [ "$state" = ready ]; then
    export QUIRE_TEST_POSTGRES=$directory
elif [[ ${QUIRE_REQUIRE_ALL:-} != 1 && $# == 0 ]]; then
    # The tests of admin/tests/postgres.rs cannot skip themselves. They fail if the caller's arguments choose them.
    filter=(-E 'not binary(=postgres)')
    deploy/cargo.sh nextest list "${build[@]}" -E 'binary(=postgres)' --message-format oneline >"$scratch/left-out"
    sed 's/$/\ttool: PostgreSQL is not installed/' "$scratch/left-out" >>"$QUIRE_SKIP_LOG"
    left_out=$(wc -l <"$scratch/left-out")
fi

status=0
deploy/cargo.sh nextest run "${build[@]}" --color never "${filter[@]}" "$@" 2>&1 | tee "$scratch/output" || status=$?
# A build that failed has no summary.
grep -qE '^ +Summary ' "$scratch/output" || exit "$status"

if [ -n "${clippy:-}" ]; then
    wait "$clippy"
    clippy=
fi

echo "slowest tests; target/nextest/*/junit.xml has the time of each:"
sed -nE 's/^ +(TRY [0-9]+ )?[A-Z-]+ \[ *([0-9.]+)s\] (\([^)]*\) )?/\2 /p' "$scratch/output" | grep -v ' tests\? run' |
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
echo "$(($(count passed) + left_out - skipped)) passed, $(count 'failed|exec failed|timed out') failed, $skipped skipped"
exit "$status"
