#!/bin/bash
# Part of `make dist-test`: boots three machines with deploy/examples/cloud-init.yml, under Debian's cloud-init.
#
#     cloud-init-test.sh PACKAGES
#
# n1 boots plainly, n2 reboots between write_files and runcmd, and n3 has a mistake in its settings. The machines read their
# user data from a directory, on an internal network on which not even the host has an address. KEEP=1 leaves them running
# after a failure.
set -euo pipefail

[ $# = 1 ] || { echo "usage: $0 PACKAGES" >&2; exit 2; }
packages=$(realpath "$1")
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
# shellcheck source=deploy/dist/harness.sh
. deploy/dist/harness.sh

site=quire-cloud net=10.217.0
n1=$site-n1 n2=$site-n2 n3=$site-n3 admin=$site-admin
machines=("$n1" "$n2" "$n3" "$admin")
work=$(mktemp -d)
await_seconds=300 poll_seconds=1
# Otherwise Docker passes the machines' name lookups on to the host's resolver.
isolated=(--dns 127.0.0.1)

is_whole() {
    json "$1" quire status |
        jq -e '.quorum and .upstream.state == "connected" and ([.members[] | select(.alive and .role == "voter")] | length == 3)'
}
has_stopped() { [ "$(docker inspect --format '{{.State.Running}}' "$1")" = false ]; }
has_finished() { on "$1" test -e /run/cloud-init/result.json; }
# says MACHINE COMMAND TEXT: the command of quire fails, and prints the text.
says() { ! on "$1" quire "$2" >"$work/said" 2>&1 && cat "$work/said" && grep -qF -- "$3" "$work/said"; }

# The Web Admin's machine also serves the node's package.
prepare() {
    step "Start a Web Admin and a file server"
    debian12=$(deploy/base-image.sh --cloud-init) debian13=$debian12
    [[ $(dpkg-deb --field "$packages"/quire_*.deb Depends) == *librocksdb* ]] || debian13=$(deploy/base-image.sh --cloud-init 13)
    remove_machines
    docker network create --internal --opt com.docker.network.bridge.inhibit_ipv4=true --subnet "$net.0/24" "$site" >/dev/null

    touch "$work/empty"
    boot_machine "$admin" "$debian12" "$site" "$net.20" "${isolated[@]}" --volume "$work/empty:/etc/cloud/cloud-init.disabled:ro"
    docker cp --quiet "$packages"/quire_*.deb "$admin:/srv/quire.deb"
    docker cp --quiet "$packages"/quire-admin_*.deb "$admin:/root"
    apt_on "$admin" 'install ./quire-admin_*.deb'
    docker exec --detach "$admin" python3 -m http.server --directory /srv 8000
}

# Replaces what the example's header tells the reader to replace.
fill_in_template() {
    local secret connect
    dpkg-deb --extract "$packages"/quire_*.deb "$work/root"
    secret=$("$work/root/usr/bin/quire" secret create)
    connect=$(on "$admin" quire-admin site add office | sed -n 's/^connect: //p')
    sed -f - deploy/examples/cloud-init.yml >"$work/user-data" <<END
s|10\.0\.0\.\(1[123]\)|$net.\1|g
s|10\.1\.0\.0/24|$net.96/27|
s|https://files.example.org/[^']*|http://$net.20:8000/quire.deb|
s|THE OUTPUT OF .*|$secret|
s|THE CONNECTION STRING .*|${connect//&/\\&}|
END
}

# start_node MACHINE IMAGE: with the user data and vendor data in its directory.
start_node() {
    local seed=$work/$1
    printf 'instance-id: first\nlocal-hostname: %s\n' "$1" >"$seed/meta-data"
    start_machine "$1" "$2" "$site" "$net.1${1: -1}" "${isolated[@]}" --volume "$seed:/var/lib/cloud/seed/nocloud:ro"
}

await_cloud_init() {
    await "cloud-init on $1" has_finished "$1"
    on "$1" cat /run/cloud-init/result.json | jq -e '.v1.errors == []' >/dev/null ||
        fail "cloud-init failed on $1: $(on "$1" tail -n 20 /var/log/cloud-init-output.log /run/cloud-init/result.json)"
    on "$1" test ! -e /etc/quire-template || fail "a copy of the secrets is left on $1"
}

boot_nodes() {
    step "Boot three machines; the second reboots before runcmd"
    local node
    for node in "$n1" "$n2" "$n3"; do
        mkdir "$work/$node"
        cp "$work/user-data" "$work/$node"
        # The image has no locales, and the other types of host key are slow to make.
        printf '%s\n' '#cloud-config' 'locale: false' 'ssh_genkeytypes: [ed25519]' >"$work/$node/vendor-data"
    done
    cat >>"$work/$n2/vendor-data" <<'END'
package_upgrade: true
package_reboot_if_required: true
bootcmd:
  - cloud-init-per once new-kernel touch /run/reboot-required
END
    sed -i 's|^\( *segments = \).*|\1["10.0.0.0/8"]|' "$work/$n3/user-data"
    start_node "$n1" "$debian13"
    start_node "$n2" "$debian12"
    start_node "$n3" "$debian12"

    # A container ends where a machine would reboot.
    await "the reboot of $n2" has_stopped "$n2"
    ! docker cp "$n2:/etc/quire" - >/dev/null 2>&1 || fail "$n2 ran runcmd before its reboot"
    docker start "$n2" >/dev/null
    for node in "$n1" "$n2" "$n3"; do await_cloud_init "$node"; done
    on "$n1" cloud-init schema --config-file /var/lib/cloud/seed/nocloud/user-data
}

mend_mistake() {
    step "Find the mistake on the third machine, and mend it"
    for command in status doctor; do
        await "\`quire $command\` to name the mistake" says "$n3" "$command" confirm_large
        grep -F confirm_large "$work/said"
        ! grep -e --init "$work/said" || fail "\`quire $command\` advises a second cluster"
    done
    await "$n1 to name the missing peer" says "$n1" status "$net.13"

    # The example's own line for a /8 is only validated, so that the test searches no more than its own network.
    on "$n3" sh -c "sed '/^segments/d; s/^#segments/segments/' /etc/quire/settings.toml >/root/large.toml"
    on "$n3" grep -F 10.0.0.0/8 /root/large.toml
    on "$n3" quire settings validate /root/large.toml

    on "$n3" sed -i "s|^segments = .*|segments = [\"$net.96/27\"]|" /etc/quire/settings.toml
    for node in "$n1" "$n2" "$n3"; do await "three voters and the Web Admin, as $node sees it" is_whole "$node"; done
    on "$n2" quire settings show | grep -F "$net.96/27" || fail "the cluster lacks the template's settings"
    on "$n3" quire status
}

run_again() {
    step "Run cloud-init again, as on a restored machine"
    on "$n3" sh -c 'echo "# edited" >>/etc/quire/node.env'
    docker stop "$n3" >/dev/null
    sed -i 's/^instance-id: .*/instance-id: second/' "$work/$n3/meta-data"
    docker start "$n3" >/dev/null
    await_cloud_init "$n3"
    on "$n3" test -e /var/lib/cloud/instances/second/sem/config_scripts_user || fail "runcmd did not run again"
    on "$n3" grep -qx '# edited' /etc/quire/node.env || fail "cloud-init replaced the files of an installed node"
    await "the node to return" is_whole "$n3"
}

purge() {
    step "Purge the package"
    apt_on "$n2" 'purge quire'
    for file in secret connect.txt settings.toml; do
        grep -F "/etc/quire/$file" "$work/$n2.apt" || fail "the purge does not name $file: $(cat "$work/$n2.apt")"
    done
}

trap finish EXIT
exec </dev/null
prepare
fill_in_template
boot_nodes
mend_mistake
run_again
purge
step "Passed"
