#!/bin/bash
# Installs what one of the Makefile's targets needs:
#
#     setup.sh [--packages] build|dist|dist-test|lint|manual|test|test-full|usb-test|demo|bench|accidents|fuzz|windows|windows-test
#
# --packages installs only the system's packages, and needs no Rust.
#
# Takes well under a second when nothing is missing, and then needs neither root nor the network. It must never
# start a system service (snmpd's package would), and never touch a package that is already there.
#
# A tool of the tests is left out if the distribution lacks it, or if there is neither root nor sudo. The checks that need it are
# then skipped. target/unavailable-packages lists what the distribution lacks; delete it to look again.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
unavailable=target/unavailable-packages

# A C++ compiler, libclang and RocksDB: linking Debian's takes seconds, compiling the bundled one half an hour. OpenSSL is for
# printers with old cipher suites.
build=(make g++ libclang-dev librocksdb-dev libssl-dev pkg-config jq)
# What makes the packages.
dist=(dpkg-dev rpm xz-utils python3 gnupg openssl jq)
# A browser, foreign SNMP and TLS servers, and what opens the data of earlier releases at its own date.
test=(chromium chromium-headless-shell snmpd openssl iproute2 libfaketime xz-utils curl)
# More foreign responders, and PostgreSQL, of which the tests start a server of their own.
full=(snmp cups-daemon cups-client cups-ipp-utils avahi-daemon wsdd postgresql pgbouncer nftables prometheus)
# Proxies, an ACME server, an OpenID provider and a syslog server.
full+=(tinyproxy-bin nginx-light pebble glewlwyd dbconfig-sqlite3 sqlite3 rsyslog)
# What makes and boots the guest for USB printers. CI does not run it, so this is apart from `full`.
usb_test=(qemu-system-x86 mmdebstrap e2fsprogs)
lint=(shellcheck python3-venv)
# Network namespaces, and clocks that jump.
accidents=(iproute2 nftables libfaketime)
# Network namespaces, who is measured beside Quire, and the plot. A peer that this release lacks is left out: its row says so.
bench=(iproute2 nftables snmp libsnmp-dev zmap onesixtyone masscan prometheus-snmp-exporter etcd-server postgresql gnuplot-nox)
# The cross compiler, and what makes and signs the installer.
windows=(g++-mingw-w64-x86-64-posix wixl msitools osslsigncode python3)
windows_test=(wine wine64 iproute2 nftables openssl zstd python3-venv)
optional=()

only_packages=
if [ "${1:-}" = --packages ]; then only_packages=1 && shift; fi
target=${1:-build}
case "$target" in
    build | demo) wanted=("${build[@]}") ;;
    dist) wanted=("${build[@]}" "${dist[@]}") ;;
    dist-test) wanted=("${build[@]}" "${dist[@]}" lintian ansible-core) ;;
    bench) wanted=("${build[@]}") optional=("${bench[@]}") ;;
    lint) wanted=("${build[@]}") optional=("${lint[@]}") ;;
    manual) wanted=(g++ python3-venv) ;;
    test) wanted=("${build[@]}") optional=("${test[@]}") ;;
    test-full) wanted=("${build[@]}") optional=("${dist[@]}" "${lint[@]}" "${test[@]}" "${full[@]}") ;;
    usb-test) wanted=("${build[@]}") optional=("${usb_test[@]}") ;;
    accidents) wanted=("${build[@]}" "${accidents[@]}") ;;
    fuzz) wanted=("${build[@]}") ;;
    windows) wanted=("${build[@]}" "${windows[@]}") ;;
    windows-test) wanted=("${build[@]}" "${windows[@]}" "${windows_test[@]}") ;;
    *) echo "usage: $0 [--packages] build|dist|dist-test|lint|manual|test|test-full|usb-test|demo|bench|accidents|fuzz|windows|windows-test" >&2; exit 2 ;;
esac

[ -n "$only_packages" ] || command -v cargo >/dev/null || {
    echo "setup: cargo is not in PATH; install Rust first (rust-toolchain.toml names the version)" >&2
    exit 1
}

# Whether a program is installed. Cargo also finds its subcommands outside PATH.
has_tool() {
    case $1 in
        cargo-*) cargo "${1#cargo-}" --version ;;
        *) "$1" --version ;;
    esac >/dev/null 2>&1
}

# Installs a crate's program, with further arguments for `cargo install`. Unoptimised, it compiles sooner and is fast enough.
cargo_tool() {
    has_tool "$1" ||
        CARGO_PROFILE_DEV_DEBUG=false CARGO_INCREMENTAL=0 \
            cargo install --locked --debug --jobs "$(deploy/jobs.sh --one-large)" "$@"
}

# usage: prebuilt_cargo_tool CRATE VERSION ARGUMENT...
# The same for a program that conda-forge has. With micromamba it takes a second, where compiling takes minutes.
prebuilt_cargo_tool() {
    ! has_tool "$1" || return 0
    if command -v micromamba >/dev/null; then
        local work program
        work=$(mktemp -d)
        program=$work/prefix/bin/$1
        if micromamba create -y -q -p "$work/prefix" --override-channels -c conda-forge --no-deps "$1=$2" >&2 &&
            "$program" --version >/dev/null; then
            install -D -t "${CARGO_HOME:-$HOME/.cargo}/bin" "$program"
        fi
        rm -rf "$work"
    fi
    cargo_tool "$1" --version "$2" "${@:3}"
}

# Rust's standard library for Windows: from rustup, or else its source, which deploy/windows/cargo.sh then compiles.
windows_std() {
    local cargo target=x86_64-pc-windows-gnu version prefix
    cargo=deploy/windows/cargo.sh
    ! "$cargo" installed || return 0
    command -v x86_64-w64-mingw32-g++-posix >/dev/null || {
        echo "setup: x86_64-w64-mingw32-g++-posix is not in PATH; install MinGW-w64 with POSIX threads" >&2
        exit 1
    }
    if command -v rustup >/dev/null && rustup target add "$target" && "$cargo" installed; then return 0; fi

    version=$(rustc -V | cut -d' ' -f2)
    prefix=${QUIRE_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/quire}/rust-src-$version
    if command -v micromamba >/dev/null; then
        echo "setup: rustup cannot add $target; installing the source of Rust $version from conda-forge" >&2
        if micromamba create -y -q -p "$prefix" -c conda-forge --no-deps "rust-src=$version" && "$cargo" installed; then return 0; fi
    fi
    echo "setup: Rust $version has no standard library for Windows. Make \`rustup target add $target\` work," \
        "or install micromamba, with which this script fetches the library's source" >&2
    exit 1
}

apt() { "${as_root[@]}" env DEBIAN_FRONTEND=noninteractive apt-get -q -o DPkg::Lock::Timeout=120 "$@"; }

# Disables at boot a service that this script installed: only its programs are wanted.
not_at_boot() {
    [[ " ${missing[*]} " == *" $1 "* ]] || return 0
    "${as_root[@]}" update-rc.d "$2" disable >/dev/null 2>&1 || true
    "${as_root[@]}" systemctl disable "${@:3}" >/dev/null 2>&1 || true
}

# Asks for the password where there is a terminal.
may_sudo() { command -v sudo >/dev/null && { sudo -n true 2>/dev/null || sudo -v; }; }

install_packages() {
    command -v dpkg-query >/dev/null || {
        echo "setup: this is neither Debian nor Ubuntu; install the equivalents of: ${wanted[*]} ${optional[*]}" >&2
        return 0
    }

    # "ii " only: removed packages that left their settings behind count as missing.
    installed=$(dpkg-query -W -f '${db:Status-Abbrev}${Package}\n' "${wanted[@]}" "${optional[@]}" 2>/dev/null |
        sed -n 's/^ii //p' || true)
    missing=()
    for package in "${wanted[@]}"; do
        grep -qx -- "$package" <<<"$installed" || missing+=("$package")
    done
    absent=()
    for package in "${optional[@]}"; do
        grep -qx -- "$package" <<<"$installed" || grep -qsx -- "$package" "$unavailable" || absent+=("$package")
    done
    [ $((${#missing[@]} + ${#absent[@]})) -gt 0 ] || return 0

    as_root=()
    if [ "$(id -u)" != 0 ]; then
        if ! may_sudo; then
            echo "setup: neither root nor sudo; as root, run: apt-get install ${missing[*]} ${absent[*]}" >&2
            [ ${#missing[@]} = 0 ] || exit 1
            return 0
        fi
        as_root=(sudo)
    fi

    # Debian starts what it installs, unless this says 101 (policy-rc.d of invoke-rc.d(8)).
    policy=/usr/sbin/policy-rc.d
    if [ ! -e "$policy" ]; then
        trap '"${as_root[@]}" rm -f "$policy"' EXIT
        printf '#!/bin/sh\nexit 101\n' | "${as_root[@]}" tee "$policy" >/dev/null
        "${as_root[@]}" chmod 755 "$policy"
    fi

    apt update
    # Without a network, the update only warns. Every package would then seem to be missing from the distribution.
    [ -n "$(apt-get indextargets 'Identifier: Packages')" ] || { echo "setup: apt has no package lists; check the network" >&2; exit 1; }
    for package in "${absent[@]}"; do
        if [[ $(LC_ALL=C apt-cache policy -- "$package") =~ Candidate:\ +[0-9] ]]; then
            missing+=("$package")
        else
            echo "setup: this distribution has no package $package, so what needs it is skipped" >&2
            mkdir -p target
            echo "$package" >>"$unavailable"
        fi
    done
    [ ${#missing[@]} -gt 0 ] || return 0
    echo "setup: installing ${missing[*]}" >&2
    # Otherwise the package sets up a database, and fails without a server for it.
    [[ " ${missing[*]} " != *" glewlwyd "* ]] ||
        echo 'glewlwyd glewlwyd/config_type select No configuration' | "${as_root[@]}" debconf-set-selections
    apt install -y --no-install-recommends "${missing[@]}"

    not_at_boot snmpd snmpd snmpd.service
    not_at_boot prometheus-snmp-exporter prometheus-snmp-exporter prometheus-snmp-exporter.service
    not_at_boot cups-daemon cups cups.service cups.socket cups.path
    not_at_boot wsdd wsdd wsdd.service
    not_at_boot avahi-daemon avahi-daemon avahi-daemon.service avahi-daemon.socket
    not_at_boot nftables nftables nftables.service
    not_at_boot postgresql postgresql postgresql.service
    not_at_boot prometheus prometheus prometheus.service
    not_at_boot pgbouncer pgbouncer pgbouncer.service
    not_at_boot nginx-light nginx nginx.service
    not_at_boot glewlwyd glewlwyd glewlwyd.service
    not_at_boot rsyslog rsyslog rsyslog.service
    not_at_boot etcd-server etcd etcd.service
}

# The packages come first: the Cargo tools need a C compiler.
install_packages
[ -z "$only_packages" ] || exit 0
[ "$target" = manual ] || deploy/find-rocksdb.sh
case "$target" in
    lint | test-full) prebuilt_cargo_tool cargo-deny 0.19.0 ;;
    fuzz) cargo_tool cargo-fuzz ;;
    windows | windows-test) windows_std ;;
esac
case "$target" in
    test-full | dist-test) prebuilt_cargo_tool cargo-nextest 0.9.132 --no-default-features --features default-no-update ;;
esac
case "$target" in
    manual | test-full)
        prebuilt_cargo_tool mdbook 0.5.2 --no-default-features --features search
        tests/python-setup.sh --manual
        ;;
esac
# It calls the system's xz and gzip, so it needs no optimised compressor of its own.
case "$target" in
    dist | dist-test) cargo_tool cargo-deb --version 3.8.0 --no-default-features --config profile.dev.package.zopfli.opt-level=0 ;;
esac
