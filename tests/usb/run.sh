#!/bin/bash
# Tests the node's units with emulated USB printers, on Debian's kernel under QEMU. Needs root, and Debian 12 on x86-64.
#
#     run.sh PROGRAMS [SCENARIO...]
#
# PROGRAMS has quire and quire-fleet. The scenarios are those of scenarios.py. The guest has no network interface but loopback.
# Its image and the log of the last run stay in target/usb-test.
set -euo pipefail

[ $# -ge 1 ] || { echo "usage: $0 PROGRAMS [SCENARIO...]" >&2; exit 2; }
programs=$(realpath "$1")
scenarios=$(IFS=,; echo "${*:2}")
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
umask 022

guest=target/usb-test
tests/usb/image.sh "$guest"

files=$guest/files
rm -rf "$files"
mkdir -p "$files/usr/bin"
for program in quire quire-fleet; do strip -o "$files/usr/bin/$program" "$programs/$program"; done
install -D -m 644 -t "$files/usr/lib/systemd/system" deploy/quire.service deploy/usb/*
install -D -m 644 deploy/quire.sysusers.conf "$files/usr/lib/sysusers.d/quire.conf"
install -D -t "$files/usr/share/quire" deploy/allow-ping.sh
install -D -m 644 -t "$files/opt/usb-test" tests/usb/*.py tests/windows/harness.py
tar --create --file "$guest/files.tar" --directory "$files" usr opt
rm -rf "$files"

boot="root=/dev/vda rootfstype=ext4 rw console=ttyS0 quiet panic=1 systemd.unit=usb-test.service systemd.setenv=SCENARIOS=$scenarios"
# KVM is not used: in a nested virtual machine, the guest may never boot with it.
setpriv --pdeathsig KILL qemu-system-x86_64 -accel tcg -m 2G -nodefaults -no-reboot -display none -serial stdio \
    -kernel "$guest/kernel" -initrd "$guest/initrd" -append "$boot" -device virtio-rng-pci \
    -drive "if=virtio,format=raw,snapshot=on,file=$guest/disk" \
    -drive "if=virtio,format=raw,readonly=on,file=$guest/files.tar" </dev/null | tee "$guest/console.log"

grep -q 'usb-test: passed' "$guest/console.log" || { echo "usb-test: failed; see $guest/console.log" >&2; exit 1; }
