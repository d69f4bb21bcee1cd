#!/bin/bash
# Prints how many jobs may run at once: one for each core, as far as the memory suffices, and at least one.
#
#     jobs.sh                 compilers. CARGO_BUILD_JOBS, or `jobs` in one of Cargo's configuration files, has the last word.
#     jobs.sh --one-large     the same, if only one of them at a time compiles a large crate
#     jobs.sh MEGABYTES       jobs of that size
#     jobs.sh --megabytes     only the memory, or nothing if it is unknown
#
# The memory is what the kernel calls available, or a lower limit of this process's control group, such as a container's.
# Tests name a replacement for / in QUIRE_SYSTEM_ROOT.
set -euo pipefail
system=${QUIRE_SYSTEM_ROOT:-}
# rustc takes up to this much for each of the largest crates, and for any other. cargo.sh raises the first for optimised builds.
large_megabytes=${QUIRE_CRATE_MEGABYTES:-2400}
small_megabytes=1000

# The user's own choice, in Cargo's order of precedence.
configured_jobs() {
    local directory=$PWD files=()
    while [ -n "$directory" ]; do
        files+=("$directory"/.cargo/config{,.toml})
        directory=${directory%/*}
    done
    files+=("${CARGO_HOME:-${HOME:-}/.cargo}"/config{,.toml})

    { echo "${CARGO_BUILD_JOBS:-}"; cat "${files[@]}" 2>/dev/null || true; } |
        sed -nE "1{/./p}; s/^\s*(build\.)?jobs\s*=\s*[\"']?(-?[0-9]+|default).*/\2/p" | sed -n 1p
}

# Each bound on the memory, in bytes. A group without a limit says "max", or a huge number.
memory_bounds() {
    awk '$1 == "MemAvailable:" { printf "%.0f\n", $2 * 1024 }' "$system/proc/meminfo"

    # The limits of a group's ancestors apply too. A container has its own group at the top.
    local controllers group
    while IFS=: read -r _ controllers group; do
        while :; do
            case $controllers in
                "") cat "$system/sys/fs/cgroup$group"/memory.{max,high} ;;
                memory) cat "$system/sys/fs/cgroup/memory$group/memory.limit_in_bytes" ;;
            esac
            [[ $group == /* ]] || break
            group=${group%/*}
        done
    done <"$system/proc/self/cgroup"
}

bytes=$({ memory_bounds 2>/dev/null || true; } | sed -n '/^[0-9]\+$/p' | sort -n | sed -n 1p)
megabytes=${bytes:+$((${bytes:-0} / 1048576))}
[ "${1:-}" != --megabytes ] || exec echo "$megabytes"

cores=$(nproc)
if [[ ${1:-} != [0-9]* ]]; then
    jobs=$(configured_jobs)
    case $jobs in
        "") ;;
        default) exec echo "$cores" ;;
        -*) exec echo $((cores + jobs > 1 ? cores + jobs : 1)) ;;
        *) exec echo "$jobs" ;;
    esac
fi

[ -n "$megabytes" ] || exec echo "$cores"
if [ "${1:-}" = --one-large ]; then
    jobs=$((1 + (megabytes - large_megabytes) / small_megabytes))
else
    jobs=$((megabytes / ${1:-$large_megabytes}))
fi
echo $((jobs < 1 ? 1 : jobs > cores ? cores : jobs))
