#!/bin/bash
# Checks what dist.sh wrote, without installing it.
#
#     check.sh [--release] DIRECTORY
#
# --release adds what holds only for `make dist`: the size, the system libraries, and lintian's slow checks of the programs.
set -euo pipefail

release=
if [ "${1:-}" = --release ]; then release=1 && shift; fi
[ $# = 1 ] || { echo "usage: $0 [--release] DIRECTORY" >&2; exit 2; }
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
cd "$1"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
fail() { echo "check: $*" >&2; exit 1; }

sha256sum --check --quiet SHA256SUMS
mkdir "$work/tarball"
tar -xf quire-*-linux.tar.?z -C "$work/tarball" --strip-components=1
for name in quire quire-admin; do
    package=$(echo "$name"_*.deb) tree=$work/$name
    dpkg-deb --raw-extract "$package" "$tree"
    program=$tree/usr/bin/$name
    for file in "man/man1/$name.1.gz" "man/man1/$name-api-token-create.1.gz" "bash-completion/completions/$name" \
        "zsh/vendor-completions/_$name" "fish/vendor_completions.d/$name.fish" "doc/$name/copyright"; do
        [ -s "$tree/usr/share/$file" ] || fail "$package lacks /usr/share/$file"
    done
    "$program" html-manual "$work/$name-manual"
    for share in "$tree/usr/share" "$work/tarball/share"; do
        diff -r "$work/$name-manual" "$share/doc/$name/manual" || fail "$share lacks the manual of $name"
        cmp "$root/deploy/monitoring/quire-rules.yml" "$share/$name/quire-rules.yml"
        [[ $name != quire || -x $share/quire/allow-ping.sh ]] || fail "$share lacks allow-ping.sh"
    done
    grep -qx Environment=QUIRE_LOGIN=1 "$work/tarball/lib/systemd/system/$name.service" ||
        fail "the tarball's $name.service requires no login"
    cmp "$tree/usr/lib/systemd/system/$name.service" "$root/deploy/$name.service"
    bash -n "$tree/usr/share/bash-completion/completions/$name"
    "$program" --version >/dev/null

    if [ "$name" = quire ]; then library=rocksdb; else library=sqlite; fi
    jq -e --arg library "$library" 'any(.components[]; .name == $library)
        and ([.dependencies[].dependsOn[]] - [.components[]."bom-ref"] == [])' "$name"-[0-9]*.cdx.json >/dev/null ||
        fail "the SBOM of $name lacks $library, or a component that another depends on"
    zgrep -q "^$library [0-9]" "$tree/usr/share/doc/$name/THIRD-PARTY-LICENSES.txt.gz" || fail "$package lacks the licence of $library"
    rpm --dbpath "$work/rpm" --query --dump --package "$name"-[0-9]*.rpm >"$work/rpm-files"
    grep -q "^/usr/bin/$name .* $(sha256sum <"$program" | cut -d' ' -f1) " "$work/rpm-files" || fail "the rpm of $name has another program"

    # Only the node may use the system's TLS library, for printers.
    if grep -q libssl3 "$tree/DEBIAN/control"; then has_openssl=quire; else has_openssl=quire-admin; fi
    [ "$name" = "$has_openssl" ] || fail "quire must depend on libssl3, and quire-admin must not"

    if [ "$name" = quire ]; then
        grep -q '"jemalloc"' quire-[0-9]*.cdx.json || fail "the SBOM of quire lacks jemalloc"
        [ -z "$release" ] || grep -qaF '<jemalloc>' "$program" || fail "quire lacks jemalloc: build it with \`make build\`"
        cmp "$tree/usr/lib/systemd/system/quire-updater.service" "$root/deploy/quire-updater.service"
        for units in "$tree/usr/lib/systemd/system" "$work/tarball/lib/systemd/system"; do
            for unit in quire-usb.socket quire-usb@.service; do cmp "$units/$unit" "$root/deploy/usb/$unit"; done
            [ ! -e "$units/quire-usb.service" ] || fail "$units has a quire-usb.service"
        done
        for unit in quire.service quire-updater.service quire-usb.socket; do
            grep -qF "$unit" "$tree/DEBIAN/prerm" || fail "the removal of $package does not stop $unit"
        done
    fi

    if [ -n "$release" ]; then
        [ "$(stat -c %s "$package")" -lt 20000000 ] || fail "$package has 20 MB or more"
        ! grep librocksdb "$tree/DEBIAN/control" || fail "$package depends on Debian's RocksDB"
        ! grep -aoF -m 1 -e "$root/" -e "${CARGO_HOME:-$HOME/.cargo}/registry" "$program" || fail "$name contains a path of this machine"
        cp "$package" "$work"
    else
        # lintian reads every string of a program, which takes minutes for an unoptimised one. It gets a small one instead.
        for file in "$tree"/usr/bin/*; do cp /usr/bin/true "$file"; done
        rm -f "$tree"/DEBIAN/{md5,sha256}sums
        dpkg-deb --root-owner-group -Zgzip -z1 --build "$tree" "$work/$package" >/dev/null
    fi
done
# Rendering 150 generated man pages is slow, too.
[ -n "$release" ] || options=(--dont-check-part documentation/manual)
lintian --allow-root --fail-on error "${options[@]}" "$work"/*.deb
