#!/bin/bash
# Makes a minimal Debian image from the distribution's packages, where no image registry can be reached, and prints its name.
#
#     base-image.sh [12|13]               quire-base:12, which already holds what the Dockerfile would install
#     base-image.sh --systemd [12|13]     quire-systemd:12, a machine for tests: systemd, sudo, curl and Python, but no compiler
#     base-image.sh --chromium [12|13]    quire-chromium:12, that machine with Chromium
#     base-image.sh --cloud-init [12|13]  quire-cloud-init:12, that machine with cloud-init, which reads only a local directory
#
# It does nothing when the image is there (`--force` makes it anew).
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

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

hooks=()
if [ "$kind" = cloud-init ]; then
    # cloud-init must ask no metadata service, and leave the network to Docker. The machine reaches no mirror, so apt gets none.
    printf '%s\n' 'datasource_list: [ NoCloud ]' 'network: {config: disabled}' 'apt: {preserve_sources_list: true}' >"$work/test.cfg"
    # shellcheck disable=SC2016  # the hook's own shell expands $1
    hooks=(--customize-hook="upload $work/test.cfg /etc/cloud/cloud.cfg.d/99_test.cfg"
        --customize-hook='rm -f "$1"/etc/apt/sources.list "$1"/etc/apt/sources.list.d/*')
fi

"$(dirname "${BASH_SOURCE[0]}")/debian-root.sh" "$suite" "$work/root.tar" --include="$packages" "${hooks[@]}"

docker import --change 'CMD ["/bin/bash"]' "$work/root.tar" "$image" >/dev/null
echo "$image"
