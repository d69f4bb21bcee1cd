#!/bin/bash
# Makes a minimal Debian image from the distribution's packages, where no image registry can be reached, and prints its name.
#
#     base-image.sh [12|13]               quire-base:12, which already holds what the Dockerfile would install
#     base-image.sh --systemd [12|13]     quire-systemd:12, a machine for tests: systemd, sudo, curl and Python, but no compiler
#     base-image.sh --chromium [12|13]    quire-chromium:12, that machine with Chromium
#     base-image.sh --cloud-init [12|13]  quire-cloud-init:12, that machine with cloud-init, which reads only a local directory
#
# It takes the mirrors, proxy and options that apt has on this machine and names none itself. It does nothing when
# the image is there (`--force` makes it anew). It must never change the machine's own packages beyond installing
# mmdebstrap when that is missing.
set -euo pipefail

kind=base release=12 force=
for word in "$@"; do
    case $word in
        --force) force=1 ;;
        --systemd | --chromium | --cloud-init) kind=${word#--} ;;
        12 | 13) release=$word ;;
        *) echo "usage: $0 [--force] [--systemd|--chromium|--cloud-init] [12|13]" >&2; exit 2 ;;
    esac
done
image=quire-$kind:$release
packages=ca-certificates,iproute2
# Unoptimised programs link Debian 12's RocksDB.
if [ "$release" = 12 ]; then suite=bookworm packages+=,librocksdb7.8; else suite=trixie; fi
[ "$kind" = base ] || packages+=,systemd,systemd-sysv,dbus,sudo,python3,curl
[ "$kind" != chromium ] || packages+=,chromium
[ "$kind" != cloud-init ] || packages+=,cloud-init,openssh-server

if [ -z "$force" ] && docker image inspect "$image" >/dev/null 2>&1; then
    echo "$image"
    exit 0
fi

as_root() { if [ "$(id -u)" = 0 ]; then "$@"; else sudo "$@"; fi; }

work=$(mktemp -d)
trap 'as_root rm -rf "$work"' EXIT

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
    echo "apt on this machine has no archive of Debian $suite: the base image cannot be made" >&2
    exit 1
}

# The proxy and the date checks of this machine (a dated mirror needs them), not its caches and hooks.
apt-config dump Acquire | grep -iE '::(Proxy|Check-Date|Check-Valid-Until|Retries)' >"$work/apt.conf" || true

hooks=()
if [ "$kind" = cloud-init ]; then
    # cloud-init must ask no metadata service, and leave the network to Docker. The machine reaches no mirror, so apt gets none.
    printf '%s\n' 'datasource_list: [ NoCloud ]' 'network: {config: disabled}' 'apt: {preserve_sources_list: true}' >"$work/test.cfg"
    # shellcheck disable=SC2016  # the hook's own shell expands $1
    hooks=(--customize-hook="upload $work/test.cfg /etc/cloud/cloud.cfg.d/99_test.cfg"
        --customize-hook='rm -f "$1"/etc/apt/sources.list "$1"/etc/apt/sources.list.d/*')
fi

# shellcheck disable=SC2016  # the hook's own shell expands $1
as_root mmdebstrap --quiet --mode=root --variant=minbase --include="$packages" \
    --aptopt="$work/apt.conf" \
    --dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt='path-include=/usr/share/doc/*/copyright' \
    --dpkgopt='path-exclude=/usr/share/man/*' --dpkgopt='path-exclude=/usr/share/locale/*' \
    --customize-hook='rm -f "$1/etc/apt/apt.conf.d/99mmdebstrap"' "${hooks[@]}" \
    "$suite" "$work/root.tar" "$work/sources.list"

docker import --change 'CMD ["/bin/bash"]' "$work/root.tar" "$image" >/dev/null
echo "$image"
