#!/bin/bash
# Runs tests, and ends with their times, skips and counts.
#
#     run.sh --quick [ARGUMENT...]    the quick tier, with `cargo test`
#     run.sh --build                  compiles all tests, and fails on a warning of clippy
#     run.sh --ci                     what CI adds to the quick tier: the tests that .ci/tests.txt names
#     run.sh --rest                   what the full tier adds to it: all tests that are marked `#[ignore]`
#     run.sh [ARGUMENT...]            tests of any tier; the arguments go to `cargo nextest run`
#
# All but the first use the full build (deploy/cargo.sh). The last three start one PostgreSQL server for all tests.
# QUIRE_TEST_CORES replaces the number of cores, by which more tests run at once.
# QUIRE_TEST_TIME, such as "2027-01-01 00:10 UTC", starts the clock of the tests and of their programs at that time.
#
# A test that skips itself passes in the runner's summary (tests/support/src/skip.rs). The last line printed here counts it as
# skipped instead.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
# Debian leaves snmpd, nginx and others out of an ordinary user's PATH.
PATH=$PATH:/usr/sbin:/sbin

scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
export QUIRE_SKIP_LOG=$scratch/skipped-tests QUIRE_TEST_TIMES=$scratch/times
touch "$QUIRE_SKIP_LOG" "$QUIRE_TEST_TIMES"

# A core counts if there is memory for its tests. Beyond eight, PostgreSQL's connections are the bound.
cores=${QUIRE_TEST_CORES:-$(deploy/jobs.sh 1500)}
cores=$((cores < 2 ? 2 : cores > 8 ? 8 : cores))

# The full build compiles with clippy's driver. Cargo repeats the warnings of a crate that is already compiled.
compile_with_clippy() {
    deploy/cargo.sh test --no-run --workspace --locked --timings --color never 2>&1 | tee "$scratch/clippy"
    if grep -qE '^warning: .* generated [0-9]+ warning' "$scratch/clippy"; then
        echo "run.sh: mend clippy's warnings above" >&2
        exit 1
    fi
}

# Prints nextest's configuration, whose limits suit two cores, with the limits for this machine.
scaled_config() {
    awk -v cores="$cores" '
        match($0, /(test|max)-threads = [0-9]+/) {
            split(substr($0, RSTART, RLENGTH), setting, " = ")
            sub(/-threads = [0-9]+/, "-threads = " int(setting[2] * cores / 2))
        }
        { print }' .config/nextest.toml
}

# Prints the words with which `env` starts a program at QUIRE_TEST_TIME.
clock_environment() {
    local start
    start=$(date -d "$QUIRE_TEST_TIME" +%s) || return 1
    cc -shared -fPIC -O2 -o "$scratch/clock.so" tests/support/clock.c || return 1
    # Some programs run as another user.
    chmod a+x "$scratch"
    echo "LD_PRELOAD=$scratch/clock.so TEST_CLOCK_OFFSET=$((start - $(date +%s)))"
}

# Prints how many tests lacked each thing, and how to get it.
print_skips() {
    sort -u "$QUIRE_SKIP_LOG" >"$scratch/skips"
    sed 's/^/skipped: /' "$scratch/skips"
    awk -F '\t' '
        BEGIN {
            remedy["recordings"] = "recordings of real devices: set QUIRE_DEVICES to their folder (CONTRIBUTING.md)"
            remedy["root"] = "root, for namespaces and mounts: run as root, in a VM or a privileged container"
            remedy["sandbox"] = "user namespaces, for the sandbox of Chromium: run in a VM or a privileged container"
            remedy["tool"] = "a program named above: make installs it as root or with sudo, if the distribution has it"
            remedy["docker"] = "a Docker engine with compose: install and start one"
            remedy["ipv6"] = "IPv6 on loopback: sysctl net.ipv6.conf.lo.disable_ipv6=0"
            remedy["nat"] = "address translation in the kernel: modprobe nft_chain_nat"
        }
        { need = $2; sub(/:.*/, "", need); if (!seen[$1 need]++) count[need]++ }
        END { for (need in count) print count[need] " skipped for lack of " remedy[need] }' "$scratch/skips" | sort -rn
}

print_slowest() {
    echo "slowest tests; target/nextest/*/junit.xml has the time of each:"
    sed -nE 's/^ +[A-Z-]+ \[ *([0-9.]+)s\] (\([^)]*\) )?/\1 /p' "$scratch/output" | grep -v ' tests\? run' |
        sort -rn | awk '!seen[$2 $3]++ && ++n <= 5 { printf "%7.1f s  %s %s\n", $1, $2, $3 }' || true
}

# The groups of the full tier run side by side.
print_times() {
    tr , . <"$QUIRE_TEST_TIMES" | awk '
        $2 ~ /^[0-9]+$/ {
            if (!($1 in start) || $2 < start[$1]) start[$1] = $2
            if ($2 + $3 > end[$1]) end[$1] = $2 + $3
            cpu[$1] += $4 + $5
        }
        END { for (group in cpu) if (cpu[group] >= 1) printf "%5d s wall %5d s CPU  %s\n", end[group] - start[group], cpu[group], group }' | sort -rn
}

minutes() { echo "$(($1 / 60)) min $(($1 % 60)) s"; }

# The sum of the numbers before a word in the runner's summaries.
count() {
    { grep -E '^( +Summary|test result:) ' "$scratch/output" | grep -oE "[0-9]+ ($1)" || true; } |
        awk '{ sum += $1 } END { print sum + 0 }'
}

run_quick_tier() {
    # Many tests wait for a disk or a timer.
    export RUST_TEST_THREADS=${RUST_TEST_THREADS:-$((cores * 2))}
    deploy/cargo.sh test --locked --timings --no-fail-fast --color never "$@" 2>&1 | tee "$scratch/output" |
        grep --line-buffered -v ' ignored, full tier$'
}

run_nextest() {
    cargo nextest --version >/dev/null 2>&1 || { echo "run.sh: nextest is not installed; run deploy/setup.sh test-full" >&2; exit 1; }
    tests/python-setup.sh || exit

    # The server ends when its input closes, with this script.
    coproc POSTGRES { read -ra words <<<"$QUIRE_TEST_CLOCK"; exec env "${words[@]}" tests/support/postgres.sh server off; }
    read -r state directory <&"${POSTGRES[0]}" || { echo "run.sh: PostgreSQL did not start" >&2; exit 1; }
    if [ "$state" = ready ]; then export QUIRE_TEST_POSTGRES=$directory; fi

    scaled_config >"$scratch/nextest.toml"
    deploy/cargo.sh nextest run --config-file "$scratch/nextest.toml" --workspace --locked --color never "$@" 2>&1 |
        tee "$scratch/output"
}

run_ci_list() {
    local names ran
    mapfile -t names < <(grep -vE '^(#|$)' .ci/tests.txt)
    run_nextest --run-ignored only -- --exact "${names[@]}" || return

    # The runner accepts a name that matches nothing, so a renamed test would leave CI unnoticed.
    ran=$(count passed)
    [ "$ran" != "${#names[@]}" ] || return 0
    echo "run.sh: .ci/tests.txt names ${#names[@]} tests, but $ran ran. These are no tests of the full tier:" >&2
    printf '%s\n' "${names[@]}" | grep -vxFf <(awk '$1 == "PASS" { print $NF }' "$scratch/output") >&2
    return 1
}

# Only the tests get the clock: Cargo would take the sources for changed.
export QUIRE_TEST_CLOCK=
if [ -n "${QUIRE_TEST_TIME:-}" ]; then QUIRE_TEST_CLOCK=$(clock_environment); fi
# Cargo splits this variable at spaces, which the checkout's path may have.
PATH=$PATH:$PWD/tests/support
runner=CARGO_TARGET_$(rustc -vV | sed -n 's/^host: //p' | tr 'a-z-' 'A-Z_')_RUNNER
export "$runner=timed.sh"

mode=${1:-}
status=0
[ "$mode" = --quick ] || export QUIRE_FULL_BUILD=1
case $mode in
    --quick) run_quick_tier "${@:2}" || status=$? ;;
    --build) compile_with_clippy ;;
    --ci) run_ci_list || status=$? ;;
    --rest) run_nextest --run-ignored only || status=$? ;;
    *) run_nextest --run-ignored all "$@" || status=$? ;;
esac
# After a build alone or a failed one, no test has run.
[ -s "$QUIRE_TEST_TIMES" ] || exit "$status"

print_times
if [ "$mode" = --quick ]; then
    echo "left to \`make test-full\`: lint, the simulation, the fault trials, and $(grep -c ' ignored, full tier$' "$scratch/output")" \
        "tests that are slow, or need PostgreSQL or further clusters"
else
    print_slowest
fi
print_skips
grep -E '^test .* FAILED$' "$scratch/output" || true

first_start=$(awk '$2 ~ /^[0-9]+$/ && (!first || $2 < first) { first = $2 } END { print first }' "$QUIRE_TEST_TIMES")
test_seconds=$((EPOCHSECONDS - first_start))
echo "compiling: $(minutes $((SECONDS - test_seconds))); tests: $(minutes "$test_seconds")"

skipped=$(cut -f1 "$QUIRE_SKIP_LOG" | sort -u | wc -l)
failed=$(count 'failed|exec failed|timed out')
# A test program that crashed has no summary.
if [[ $status != 0 && $failed == 0 ]]; then failed=1; fi
echo "$(($(count passed) - skipped)) passed, $failed failed, $skipped skipped"
exit "$status"
