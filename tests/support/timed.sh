#!/bin/bash
# Cargo's runner for test programs under tests/run.sh. It appends the program's group, start, and wall and CPU seconds to the file
# that QUIRE_TEST_TIMES names. The CPU time includes the child processes that the program has waited for.
#
# Under nextest, the group is that of .config/nextest.toml. Under `cargo test`, it is the program, and this script sets the timeout.
set -uo pipefail
read -ra clock <<<"${QUIRE_TEST_CLOCK:-}"
[[ " $* " != *" --list "* ]] || exec "$@"

program=${1##*/}
limit=()
[ -n "${NEXTEST:-}" ] || limit=(timeout --foreground --verbose 40m)

TIMEFORMAT="${NEXTEST_TEST_GROUP:-${program%-*}} $EPOCHSECONDS %R %U %S"
{ time "${limit[@]}" env "${clock[@]}" "$@" 2>&3 3>&-; } 3>&2 2>>"$QUIRE_TEST_TIMES"
