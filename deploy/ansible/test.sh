#!/bin/bash
# Runs the role against containers with systemd, on an internal network: test.sh PACKAGES
set -euo pipefail

[ $# = 1 ] || { echo "usage: $0 PACKAGES" >&2; exit 2; }
packages=$(realpath "$1")
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
# shellcheck source=deploy/dist/machines.sh
. deploy/dist/machines.sh

site=quire-ansible
nodes=("$site-1" "$site-2" "$site-3")
community=not-for-the-output
work=$(mktemp -d)

fail() { echo "ansible test: $*" >&2; exit 1; }
status() { docker exec "${nodes[0]}" quire status --format json; }
version_on() { docker exec "$1" dpkg-query -W -f '${Version}' quire; }
console_status_on() { docker exec "$1" curl -s -o /dev/null -w '%{http_code}' http://127.0.0.1:7480/devices; }
remove_machines() {
    docker rm --force --volumes "${nodes[@]}" >/dev/null 2>&1 || true
    docker network rm "$site" >/dev/null 2>&1 || true
}

# play WHAT ARGUMENTS: the output goes to $work/out.
play() {
    echo "== $1"
    ANSIBLE_PIPELINING=1 ANSIBLE_SSH_TRANSFER_METHOD=piped ANSIBLE_SSH_EXECUTABLE=$work/ssh \
        ansible-playbook -v -i "$work/inventory" deploy/ansible/site.yml "${@:2}" </dev/null 2>&1 | cat >"$work/out"
}
must_play() {
    play "$@" || fail "$(tail -n 30 "$work/out")"
    ! grep -e "$community" -e 'sudo quire join' "$work/out" || fail "the output has a secret"
}

trap 'remove_machines; rm -rf "$work"' EXIT
remove_machines
image=$(deploy/base-image.sh --systemd)
docker network create --internal "$site" >/dev/null
for node in "${nodes[@]}"; do boot_machine "$node" "$image" "$site"; done

# In place of ssh, whose last two arguments are the host and the command.
# shellcheck disable=SC2016
printf '#!/bin/bash\nexec docker exec --interactive "${@: -2:1}" sh -c "${@: -1}"\n' >"$work/ssh"
chmod +x "$work/ssh"
printf '[discovery]\nsegments = ["127.0.9.0/30"]\n[[snmp]]\nversion = "2c"\ncommunity = "%s"\n' "$community" >"$work/settings.toml"
cat >"$work/inventory" <<END
[quire]
${nodes[0]}
${nodes[1]} quire_zone=annex quire_environment="{'RUST_LOG': 'info'}"
${nodes[2]}
[quire:vars]
ansible_python_interpreter=/usr/bin/python3
quire_cluster="Acme Berlin"
quire_package=$(echo "$packages"/quire_*.deb)
quire_settings=$work/settings.toml
END

! play "A part of a new group is refused" --limit "${nodes[1]}" || fail "it created a cluster from one host"
grep -q 'Include a member' "$work/out" || fail "$(tail -n 30 "$work/out")"

must_play "Create the cluster"
status | jq -e '.cluster == "Acme Berlin" and .units == 1 and [.members[] | select(.alive).zone] - ["default"] == ["annex"]
    and (.members | length) == 3' >/dev/null || fail "another cluster: $(status)"

must_play "A second run changes nothing"
[ "$(grep -c ' changed=0 ' "$work/out")" = 3 ] || fail "$(grep -B1 '^changed' "$work/out")"

for node in "${nodes[@]}"; do
    [[ $(console_status_on "$node") =~ ^(303|401)$ ]] || fail "the new member $node asks for no login"
done

docker exec "${nodes[1]}" sed -i /QUIRE_LOGIN/d /etc/quire/node.env
must_play "A member without a login gets none" --limit "${nodes[1]}" --extra-vars '{"quire_environment": {"RUST_LOG": "warn"}}'
[ "$(console_status_on "${nodes[1]}")" = 200 ] || fail "the role has turned the login on"

old=$(version_on "${nodes[0]}")
for package in "$packages"/quire{,-admin}_*.deb; do dpkg-deb --extract "$package" "$work/root"; done
deploy/dist/deb.sh --fast --version "$old+1" "$work/root/usr/bin" "$work/newer" >/dev/null
newer=(--extra-vars "quire_package=$(echo "$work"/newer/quire_*.deb)")

docker exec "${nodes[0]}" quire transfer-leader "${nodes[1]}" >/dev/null
docker exec "${nodes[2]}" systemctl stop quire
! play "An upgrade stops while a member is down" "${newer[@]}" --limit "${nodes[0]},${nodes[1]}" --extra-vars quire_timeout=2 ||
    fail "it went on"
[ "$(version_on "${nodes[0]}") $(version_on "${nodes[1]}")" = "$old $old" ] || fail "it upgraded a node"
docker exec "${nodes[2]}" systemctl start quire

leader=$(status | jq -r .leader)
must_play "Upgrade, the leader last" "${newer[@]}" --extra-vars '{"quire_environment": {"QUIRE_CONSOLE": "0.0.0.0:7481"}}'
order=$(sed -n '/^TASK .*Install the package/,/^$/ s/^changed: \[\([^]]*\)\].*/\1/p' "$work/out" | xargs)
[[ $order == *" "*" $leader" ]] || fail "$leader led, and the order was: $order"
for node in "${nodes[@]}"; do
    [ "$(version_on "$node")" = "$old+1" ] || fail "$node was not upgraded"
    docker exec "$node" ss -ltn | grep -q 0.0.0.0:7481 || fail "$node does not use the new environment"
done
echo "Passed. The order of the upgrade: $order"
