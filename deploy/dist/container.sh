#!/bin/bash
# Runs a command of this repository in a Debian 12 container that has the tools of `make dist`, with Docker or Podman:
#
#     container.sh deploy/dist/build.sh
#     container.sh deploy/cargo.sh build --release --locked --bin quire
#
# The sources are read-only there. The container's target/ is target/container, except for target/dist, which is shared. Crates,
# Cargo's tools and RocksDB stay in QUIRE_CACHE (~/.cache/quire), so a second run compiles only what has changed.
#
#     QUIRE_ENGINE         docker or podman. The default is the first that answers.
#     QUIRE_BUILD_BASE     A Debian 12 image. The default is Rust's official one, in the version of rust-toolchain.toml.
#     QUIRE_HOST_RUST=1    Use this machine's Rust toolchain, crates, Cargo configuration and CA certificates.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
fail() { echo "dist: $*" >&2; exit 1; }

[ $# -gt 0 ] || { echo "usage: $0 COMMAND..." >&2; exit 2; }
# shellcheck source=deploy/dist/source-date.sh
. deploy/dist/source-date.sh
rust=$(sed -n 's/^channel = "\(.*\)"/\1/p' rust-toolchain.toml)
base=${QUIRE_BUILD_BASE:-docker.io/library/rust:$rust-slim-bookworm}
cache=${QUIRE_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/quire}/container
image=quire-build:12

engine=
for candidate in ${QUIRE_ENGINE:-docker podman}; do
    if about=$("$candidate" info 2>/dev/null); then engine=$candidate && break; fi
done
[ -n "$engine" ] || fail "the packages are built on Debian 12, so that they also run on older systems. Elsewhere that takes a" \
    "container, but ${QUIRE_ENGINE:-docker or podman} does not answer. Install Podman, or make \`docker info\` work for this user"

# The mount points exist beforehand, because the engine would create them as root.
mkdir -p target/{dist,container/{dist,.cargo}} "$cache/cargo/registry"
cache=$(realpath "$cache")
# A copy of .cargo, because deploy/find-rocksdb.sh writes there where each system has its RocksDB.
cp -p .cargo/{config,full}.toml target/container/.cargo
# With the host's network, a proxy on 127.0.0.1 works. Without SELinux labels, the engine need not relabel the sources.
options=(--rm --init --network host --security-opt label=disable --workdir /source
    --volume "$PWD:/source:ro" --volume "$PWD/target/container:/source/target" --volume "$PWD/target/dist:/source/target/dist"
    --volume "$PWD/target/container/.cargo:/source/.cargo" --volume "$cache:/cache"
    --env HOME=/cache --env QUIRE_CACHE=/cache --env CARGO_HOME=/cache/cargo --env "RUSTUP_TOOLCHAIN=$rust")
[ ! -t 1 ] || options+=(--tty)
# The results must belong to the caller. A rootless engine already maps the container's root to the caller.
grep -qE '^\s*rootless(: true)?$' <<<"$about" || options+=(--user "$(id -u):$(id -g)")

# Variables are passed by name, because a proxy's address may contain a password.
proxies=()
for name in {http,https,no}_proxy {HTTP,HTTPS,NO}_PROXY; do
    [ -z "${!name:-}" ] || proxies+=(--build-arg "$name") options+=(--env "$name")
done
for name in SOURCE_DATE_EPOCH CARGO_BUILD_JOBS RELEASE_DAYS RELEASE_UPGRADES_FROM; do
    [ -z "${!name:-}" ] || options+=(--env "$name")
done
for name in RELEASE_KEY RELEASE_PASSWORD_FILE; do
    [ -n "${!name:-}" ] || continue
    [ -f "${!name}" ] || fail "$name names no file"
    options+=(--volume "$(realpath "${!name}"):/run/$name:ro" --env "$name=/run/$name")
done

if [ -n "${QUIRE_HOST_RUST:-}" ]; then
    toolchain=$(rustc --print sysroot) || fail "QUIRE_HOST_RUST needs Rust $rust on this machine"
    [[ $toolchain != /usr ]] || fail "QUIRE_HOST_RUST needs a toolchain from rustup; the distribution's runs only on this system"
    cargo_home=${CARGO_HOME:-$HOME/.cargo}
    mkdir -p "$cargo_home/registry"
    options+=(--volume "$toolchain:/opt/rust:ro" --volume "$cargo_home/registry:/cache/cargo/registry")
    # Cargo reads the configuration of every directory above the sources.
    [ ! -f "$cargo_home/config.toml" ] || options+=(--volume "$cargo_home/config.toml:/.cargo/config.toml:ro")
    for bundle in "${SSL_CERT_FILE:-}" /etc/ssl/certs/ca-certificates.crt /etc/pki/tls/certs/ca-bundle.crt; do
        if [ -f "$bundle" ]; then options+=(--volume "$(realpath "$bundle"):/etc/ssl/certs/ca-certificates.crt:ro") && break; fi
    done
fi

echo "dist: preparing $image from $base with $engine" >&2
"$engine" build --force-rm --network host "${proxies[@]}" --build-arg "BASE=$base" --tag "$image" \
    --file deploy/dist/build.Dockerfile deploy >&2 ||
    fail "cannot prepare the image. Without access to a registry, see \"Building the packages\" in deploy/README.md"

exec "$engine" run "${options[@]}" "$image" "$@"
