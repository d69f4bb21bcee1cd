#!/bin/bash
# Builds container images from the packages in a directory.
#
#     image.sh PACKAGES runtime            quire
#     image.sh PACKAGES chromium           quire:chromium
#     image.sh PACKAGES compose FLEET      quire, and from it quire-compose, which adds the program quire-fleet
#
# QUIRE_NAME replaces `quire` in these names. QUIRE_BASE names the base image, such as debian:13-slim; the default is made
# from this machine's apt sources, and needs no registry.
set -euo pipefail

[[ $#:${2:-} =~ ^(2:runtime|2:chromium|3:compose)$ ]] || { echo "usage: $0 PACKAGES runtime|chromium|compose [FLEET]" >&2; exit 2; }
deploy=$(dirname "${BASH_SOURCE[0]}")
name=${QUIRE_NAME:-quire}
base=${QUIRE_BASE:-$("$deploy/base-image.sh")}
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

mkdir "$work/runtime" "$work/compose"
cp "$1"/quire{,-admin}_*.deb "$deploy"/{Dockerfile,entrypoint.sh,healthcheck.sh} "$work/runtime"
if [ "$2" = chromium ]; then
    # apt in the build reaches its mirror as this machine does.
    docker build --force-rm --network host --build-arg "BASE=$base" --build-arg CHROMIUM=1 --tag "$name:chromium" "$work/runtime"
else
    docker build --force-rm --build-arg "BASE=$base" --tag "$name" "$work/runtime"
fi
if [ "$2" = compose ]; then
    cp "$deploy"/compose/{start.sh,settings.toml} "$work/compose"
    cp "$deploy/compose/packaged.Dockerfile" "$work/compose/Dockerfile"
    strip -o "$work/compose/quire-fleet" "$3"
    docker build --force-rm --build-arg "IMAGE=$name" --tag "$name-compose" "$work/compose"
fi
