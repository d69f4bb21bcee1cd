#!/bin/bash
# Signs a release for one platform. OUT gets its files, their manifest, the signature and publisher.pub.
#
#     RELEASE_KEY=FILE manifest.sh VERSION PLATFORM OUT PROGRAM [INSTALLER]
#
# docs/updates.md describes RELEASE_KEY, RELEASE_PASSWORD_FILE, RELEASE_DAYS and RELEASE_UPGRADES_FROM.
set -euo pipefail
umask 022
fail() { echo "manifest.sh: $*" >&2; exit 1; }

[[ $# == [45] && -n ${RELEASE_KEY:-} ]] || { echo "usage: RELEASE_KEY=FILE $0 VERSION PLATFORM OUT PROGRAM [INSTALLER]" >&2; exit 2; }
version=$1 platform=$2 out=$3 program=$4 installer=${5:-}
# A cluster upgrades node by node only from the previous release.
days=${RELEASE_DAYS:-365} oldest=${RELEASE_UPGRADES_FROM:-0.10.0}
[[ $days =~ ^[1-9][0-9]{0,3}$ ]] || fail "RELEASE_DAYS must be a number from 1 to 9999"
for text in "$version" "$oldest"; do
    [[ $text =~ ^[0-9]+\.[0-9]+\.[0-9]+([-+][-+.0-9A-Za-z]+)?$ ]] || fail "the version $text is not of the form X.Y.Z"
done
password=(${RELEASE_PASSWORD_FILE:+-passin "file:$RELEASE_PASSWORD_FILE"})

# The DER form of an Ed25519 public key is a fixed prefix and the key (RFC 8410).
der=$(openssl pkey -in "$RELEASE_KEY" "${password[@]}" -pubout -outform DER | od -An -v -tx1 | tr -d ' \n') || true
[[ $der =~ ^302a300506032b6570032100(.{64})$ ]] ||
    fail "cannot read an Ed25519 private key from RELEASE_KEY; to make one: openssl genpkey -algorithm ed25519 -out FILE"
publisher=${BASH_REMATCH[1]}

# add_file FILE NAME: copies it to OUT, and prints its entry.
add_file() {
    [ "$1" -ef "$out/$2" ] || cp -- "$1" "$out/$2" || exit
    jq -n --arg name "$2" --argjson length "$(stat -c %s "$out/$2")" --arg sha256 "$(openssl sha256 -r <"$out/$2" | cut -c-64)" '$ARGS.named'
}

mkdir -p "$out"
name=quire-$version-$platform
program_entry=$(add_file "$program" "$name.bin") installer_entry=null
[ -z "$installer" ] || installer_entry=$(add_file "$installer" "${installer##*/}")
# An earlier version's manifest would name an installer that is gone.
find "$out" -maxdepth 1 \( -name "quire-*-$platform.manifest.*" -o -name "quire-*-$platform.bin" \) ! -name "$name.bin" -delete
jq -n --arg version "$version" --arg platform "$platform" --arg upgrades_from "$oldest" \
    --arg expires "$(date -u -d "+$days days" +%FT%TZ)" --arg publisher "$publisher" \
    --argjson program "$program_entry" --argjson installer "$installer_entry" '$ARGS.named' >"$out/$name.manifest.json"
openssl pkeyutl -sign -rawin -inkey "$RELEASE_KEY" "${password[@]}" -in "$out/$name.manifest.json" -out "$out/$name.manifest.sig"
echo "$publisher" >"$out/publisher.pub"
