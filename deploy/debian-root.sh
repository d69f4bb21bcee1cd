#!/bin/bash
# Installs a minimal Debian into a directory or a tar file.
#
#     debian-root.sh SUITE TARGET [OPTION...]    the options go to mmdebstrap
#
# It takes the mirrors, proxy and options that apt has on this machine and names none itself. It must never change the
# machine's own packages beyond installing mmdebstrap when that is missing.
set -euo pipefail

[ $# -ge 2 ] || { echo "usage: $0 SUITE TARGET [OPTION...]" >&2; exit 2; }
suite=$1 target=$2

as_root() { if [ "$(id -u)" = 0 ]; then "$@"; else sudo "$@"; fi; }

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

if ! command -v mmdebstrap >/dev/null; then
    as_root apt-get update -q >&2
    as_root env DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends mmdebstrap >&2
fi

# Every configured archive of Debian, its updates and its security fixes, for this suite; other archives stay out.
sources() {
    # shellcheck disable=SC2016  # apt expands these
    apt-get indextargets --format 'deb $(REPO_URI) $(CODENAME) $(COMPONENT)' 'Identifier: Packages' |
        sed -E "s/ (bookworm|trixie)([ -])/ $suite\2/" | sort -u | grep -E " ($suite|$suite-updates|$suite-security) main$" || true
}
sources >"$work/sources.list"
if ! grep -q " $suite main$" "$work/sources.list"; then
    as_root apt-get update -q >&2
    sources >"$work/sources.list"
fi
grep -q " $suite main$" "$work/sources.list" || {
    echo "apt on this machine has no archive of Debian $suite: no image of it can be made" >&2
    exit 1
}

# The proxy and the date checks of this machine (a dated mirror needs them), not its caches and hooks.
apt-config dump Acquire | grep -iE '::(Proxy|Check-Date|Check-Valid-Until|Retries)' >"$work/apt.conf" || true

# shellcheck disable=SC2016  # the hook's own shell expands $1
as_root mmdebstrap --quiet --mode=root --variant=minbase \
    --aptopt="$work/apt.conf" \
    --dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt='path-include=/usr/share/doc/*/copyright' \
    --dpkgopt='path-exclude=/usr/share/man/*' --dpkgopt='path-exclude=/usr/share/locale/*' \
    --customize-hook='rm -f "$1/etc/apt/apt.conf.d/99mmdebstrap"' "${@:3}" \
    "$suite" "$target" "$work/sources.list"
