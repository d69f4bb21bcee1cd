#!/bin/bash
# Makes the guest of run.sh in a folder, as root: `kernel`, `initrd`, and a `disk` with Debian 12, CUPS and ipp-usb.
#
#     image.sh FOLDER
#
# It does nothing if the folder has the guest of this version of the script.
set -euo pipefail

folder=${1:?usage: $0 FOLDER}
version=$(sha256sum <"${BASH_SOURCE[0]}")
[ "$(cat "$folder/version" 2>/dev/null)" != "$version" ] || exit 0

root=$(mktemp -d)
trap 'rm -rf --one-file-system "$root"' EXIT
chmod 755 "$root"

# Unoptimised programs link Debian's RocksDB.
"$(dirname "${BASH_SOURCE[0]}")/../../deploy/debian-root.sh" bookworm "$root" \
    --include=linux-image-amd64,systemd-sysv,udev,dbus,python3,cups-daemon,cups-client,ipp-usb,librocksdb7.8,libssl3

echo usb-test >"$root/etc/hostname"
echo '127.0.0.1 localhost usb-test' >"$root/etc/hosts"
echo vhci-hcd >"$root/etc/modules-load.d/usb-test.conf"
# CUPS accepts a device URI only if it has a backend for the scheme. This one cannot print.
mkdir -p "$root/usr/lib/cups/backend"
ln -sf /bin/true "$root/usr/lib/cups/backend/usb"

# The second disk is a tar file with all that changes between runs.
cat >"$root/etc/systemd/system/usb-test.service" <<'END'
[Unit]
Wants=avahi-daemon.service cups.service
After=avahi-daemon.service cups.service
SuccessAction=poweroff-force
FailureAction=poweroff-force

[Service]
Type=oneshot
ExecStart=tar --extract --file /dev/vdb --directory / --no-overwrite-dir
ExecStart=python3 -u /opt/usb-test/scenarios.py
StandardOutput=tty
END

mkdir -p "$folder"
rm -f "$folder"/{version,disk}
cp "$root"/boot/vmlinuz-* "$folder/kernel"
cp "$root"/boot/initrd.img-* "$folder/initrd"
/sbin/mkfs.ext4 -q -d "$root" "$folder/disk" 3G
echo "$version" >"$folder/version"
