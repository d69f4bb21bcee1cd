#!/bin/bash
# Runs the workspace's tests with nextest, and one PostgreSQL server for all of them. Arguments go to `cargo nextest run`.
#
# --lint, as the first argument, runs lint.sh first, and counts clippy's results for Linux and Windows as two more tests.
# QUIRE_TEST_CORES replaces the number of cores, by which more tests run at once.
# QUIRE_TEST_TIME, such as "2027-01-01 00:10 UTC", starts the clock of the tests and of their programs at that time.
#
# A test that skips itself passes in nextest's summary (tests/support/src/skip.rs). The last line printed here counts it as
# skipped instead.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
cargo nextest --version >/dev/null 2>&1 || { echo "run.sh: nextest is not installed; run \`make setup\`" >&2; exit 1; }
# Debian leaves snmpd, nginx and others out of an ordinary user's PATH.
PATH=$PATH:/usr/sbin:/sbin

scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
export QUIRE_SKIP_LOG=$scratch/skipped-tests QUIRE_TEST_TEMPLATES=$scratch/templates
mkdir "$QUIRE_TEST_TEMPLATES"
touch "$QUIRE_SKIP_LOG" "$scratch/skipped-lints" "$scratch/clippy-results"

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

lint_and_compile() {
    QUIRE_SKIP_LOG=$scratch/skipped-lints tests/lint.sh
    # cargo.sh compiles with clippy's driver, so one pass both lints and builds.
    record_clippy clippy deploy/cargo.sh test --no-run --workspace --timings

    if deploy/windows/cargo.sh installed; then
        record_clippy "clippy for Windows" deploy/windows/cargo.sh clippy -p quire-node -p quire-platform -p quire-updater
    else
        # Its toolchain is optional, also under QUIRE_REQUIRE_ALL=1.
        printf 'clippy for Windows\twindows: no toolchain for clippy\n' >>"$scratch/skipped-lints"
    fi
}

# Prints nextest's configuration, whose limits suit two cores, with the limits for this machine. Beyond eight cores, memory
# and PostgreSQL's connections are the bound.
scaled_config() {
    local cores=${QUIRE_TEST_CORES:-$(nproc)}
    awk -v cores="$((cores < 2 ? 2 : cores > 8 ? 8 : cores))" '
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
    sort -u "$QUIRE_SKIP_LOG" "$scratch/skipped-lints" >"$scratch/skips"
    sed 's/^/skipped: /' "$scratch/skips"
    awk -F '\t' '
        BEGIN {
            remedy["recordings"] = "recordings of real devices: set QUIRE_DEVICES to their folder (CONTRIBUTING.md)"
            remedy["root"] = "root, for namespaces and mounts: run make test as root, in a VM or a privileged container"
            remedy["tool"] = "a program named above: run make setup as root or with sudo"
            remedy["docker"] = "a Docker engine with compose: install and start one"
            remedy["ipv6"] = "IPv6 on loopback: sysctl net.ipv6.conf.lo.disable_ipv6=0"
            remedy["nat"] = "address translation in the kernel: modprobe nft_chain_nat"
            remedy["windows"] = "the toolchain for Windows: run deploy/setup.sh windows"
            remedy["device-support"] = "support for a recorded device: see the case named above"
        }
        { need = $2; sub(/:.*/, "", need); if (!seen[$1 need]++) count[need]++ }
        END { for (need in count) print count[need] " skipped for lack of " remedy[need] }' "$scratch/skips" | sort -rn
}

print_slowest() {
    echo "slowest tests; target/nextest/*/junit.xml has the time of each:"
    sed -nE 's/^ +[A-Z-]+ \[ *([0-9.]+)s\] (\([^)]*\) )?/\1 /p' "$scratch/output" | grep -v ' tests\? run' |
        sort -rn | awk '!seen[$2 $3]++ && ++n <= 5 { printf "%7.1f s  %s %s\n", $1, $2, $3 }' || true
}

minutes() { echo "$(($1 / 60)) min $(($1 % 60)) s"; }

# The sum of the numbers before a word in nextest's summary, and of clippy's results.
count() {
    { grep -E '^ +Summary ' "$scratch/output"; sed 's/^/1 /' "$scratch/clippy-results"; } |
        { grep -oE "[0-9]+ ($1)" || true; } | awk '{ sum += $1 } END { print sum + 0 }'
}

if [ "${1:-}" = --lint ]; then
    shift
    lint_and_compile
fi

clock=
if [ -n "${QUIRE_TEST_TIME:-}" ]; then
    clock=$(clock_environment)
    # Only the tests get the clock: Cargo would take the sources for changed.
    runner=CARGO_TARGET_$(rustc -vV | sed -n 's/^host: //p' | tr 'a-z-' 'A-Z_')_RUNNER
    export "$runner=/usr/bin/env $clock"
fi

# The server ends when its input closes, with this script.
coproc POSTGRES { read -ra words <<<"$clock"; exec env "${words[@]}" tests/support/postgres.sh server off; }
read -r state directory <&"${POSTGRES[0]}" || { echo "run.sh: PostgreSQL did not start" >&2; exit 1; }
if [ "$state" = ready ]; then export QUIRE_TEST_POSTGRES=$directory; fi

status=0
scaled_config >"$scratch/nextest.toml"
deploy/cargo.sh nextest run --config-file "$scratch/nextest.toml" --workspace --locked --color never "$@" 2>&1 |
    tee "$scratch/output" || status=$?
# A build that failed has no summary.
test_seconds=$(sed -nE 's/^ +Summary \[ *([0-9]+).*/\1/p' "$scratch/output" | tail -n 1)
[ -n "$test_seconds" ] || exit "$status"

if grep -q ^failed "$scratch/clippy-results"; then
    cat "$scratch/clippy-errors"
    grep ^failed "$scratch/clippy-results"
    status=1
fi
print_skips
print_slowest
echo "lint and compiling: $(minutes $((SECONDS - test_seconds))); tests: $(minutes "$test_seconds")"

skipped_tests=$(cut -f1 "$QUIRE_SKIP_LOG" | sort -u | wc -l)
skipped=$((skipped_tests + $(wc -l <"$scratch/skipped-lints")))
echo "$(($(count passed) - skipped_tests)) passed, $(count 'failed|exec failed|timed out') failed, $skipped skipped"
exit "$status"
