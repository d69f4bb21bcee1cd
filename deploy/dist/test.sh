#!/bin/bash
# `make dist-test`: installs the packages on clean machines, and takes them through the life of a site.
#
#     test.sh PACKAGES PROGRAMS
#
# PROGRAMS has quire-fleet, and a quire that links Debian's RocksDB. The machines are containers with systemd and without a
# compiler, on an internal network. KEEP=1 leaves them running after a failure.
set -euo pipefail

[ $# = 2 ] || { echo "usage: $0 PACKAGES PROGRAMS" >&2; exit 2; }
packages=$(realpath "$1") programs=$(realpath "$2")
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
# shellcheck source=deploy/dist/harness.sh
. deploy/dist/harness.sh

site=quire-dist net=10.215.0 printers=12
nodes=("$site-n1" "$site-n2" "$site-n3") admin=$site-admin
machines=("${nodes[@]}" "$admin" "$site-printers" "$site-old")
work=$(mktemp -d)

leader() { json "$1" quire status | jq -er 'select(.quorum) | .leader'; }
has_other_leader() { json "$1" quire status | jq -e --arg old "$2" '.quorum and .leader != $old and .upstream.state == "connected"'; }
all_alive() { json "$1" quire status | jq -e '.quorum and ([.members[] | select(.alive)] | length == 3)'; }
three_vote() { json "$1" quire members | jq -es 'map(select(.role == "voter" or .role == "leader")) | length == 3'; }
lists_printers() { json "$1" "$2" devices | jq -es --argjson n "$printers" 'map(select(.counters.total)) | length == $n'; }
readings() { json "$admin" quire-admin readings | wc -l; }
has_more_readings() { [ "$(readings)" -ge $(($1 + printers)) ]; }
other_than() { if [ "$1" = "${nodes[0]}" ]; then echo "${nodes[1]}"; else echo "${nodes[0]}"; fi; }

prepare_machine() {
    local image=$debian12 address
    case ${1#"$site"-} in
        n1) address=11 image=$with_chromium ;;
        n2) address=12 ;;
        n3) address=13 image=$debian13 ;;
        admin) address=20 image=$debian13 ;;
    esac
    if [ "$1" = "$site-old" ]; then boot_machine "$1" "$image" none; else boot_machine "$1" "$image" "$site" "$net.$address"; fi
    ! on "$1" sh -c 'command -v cc || command -v gcc || command -v cargo' </dev/null || fail "$1 has a compiler"
    if [[ -n $is_static && $1 != "$site-old" ]]; then on "$1" dpkg --purge librocksdb7.8 </dev/null >/dev/null 2>&1; fi
    docker cp --quiet "$work/debs/." "$1:/root"
    echo "$1: $(on "$1" sed -n 's/^PRETTY_NAME=//p' /etc/os-release </dev/null)"
}

prepare() {
    step "Boot clean machines"
    mkdir "$work/debs" "$work/programs"
    cp "$packages"/quire{,-admin}_*.deb "$work/debs"
    for program in quire quire-fleet; do strip -o "$work/programs/$program" "$programs/$program"; done
    debian12=$(deploy/base-image.sh --systemd) with_chromium=$(deploy/base-image.sh --chromium)
    if [[ $(dpkg-deb --field "$packages"/quire_*.deb Depends) == *librocksdb* ]]; then
        echo "These packages link Debian 12's RocksDB: neither Debian 13 nor the static RocksDB is tested."
        is_static='' debian13=$debian12
    else
        is_static=1 debian13=$(deploy/base-image.sh --systemd 13)
    fi
    remove_machines
    docker network create --internal --subnet "$net.0/24" "$site" >/dev/null
    in_parallel prepare_machine "${nodes[@]}" "$admin" "$site-old"

    start_printers "$debian12" "$work/programs/quire-fleet"
}

install_package() {
    if [ "$1" = "$admin" ]; then apt_on "$1" 'install ./quire-admin_*.deb'; else apt_on "$1" 'install ./quire_*.deb'; fi
}

# apply_settings HTTP: with these lines in [http].
apply_settings() {
    on "${nodes[0]}" sh -c 'cat >/root/settings.toml && quire settings apply /root/settings.toml' <<END
[discovery]
segments = ["$net.96/27"]
# The host's own end of the network.
exclude = ["$net.1"]
[metering]
every = "10s"
[[snmp]]
version = "2c"
community = "public"
[http]
$1
END
}

form_cluster() {
    step "Install, form a cluster, find printers"
    local began=$SECONDS node line
    in_parallel install_package "${nodes[@]}" "$admin"
    for node in "${nodes[@]}"; do grep -q '/setup?code=' "$work/$node.apt" || fail "no set-up link: $(cat "$work/$node.apt")"; done
    grep -q /welcome/ "$work/$admin.apt" || fail "no link for the first admin: $(cat "$work/$admin.apt")"
    on "${nodes[0]}" quire init office
    for node in "${nodes[@]:1}"; do
        line=$(on "${nodes[0]}" quire token create --line)
        on "$node" bash <<<"$line"
    done
    apply_settings 'ports = []'
    await "the printers" lists_printers "${nodes[2]}" quire
    to_printers=$((SECONDS - began))

    on "$admin" quire-admin site add office | sed -n 's/^connect: //p' |
        on "${nodes[0]}" sh -c 'cat >/root/connect && quire enroll --connect @/root/connect'
    await "the printers at the Web Admin" lists_printers "$admin" quire-admin
    to_admin=$((SECONDS - began))
    await "three voters" three_vote "${nodes[0]}"
}

may_ping() { json "$1" quire members | jq -es --arg name "$1" 'any(.name == $name and any(.capabilities[]; . == "ping"))'; }

allow_ping() {
    step "Allow ping on a machine with the kernel's default"
    # Docker allows ping to all groups, and makes the container's own network settings read-only.
    on "${nodes[0]}" sh -e <<'END'
mount --bind /proc/sys/net /proc/sys/net
mount -o remount,bind,rw /proc/sys/net
echo 1 0 >/proc/sys/net/ipv4/ping_group_range
systemctl restart quire
[ "$(xargs </proc/sys/net/ipv4/ping_group_range)" = "$(id -g quire) $(id -g quire)" ]
[ "$(systemctl show --property CapabilityBoundingSet --value quire)" = cap_net_bind_service ]
END
    await "the node to return" all_alive "${nodes[0]}"
    await "the capability to ping" may_ping "${nodes[0]}"
}

lose_leader() {
    step "Lose the leader's machine, and boot it again"
    local old survivor
    old=$(leader "${nodes[0]}") survivor=$(other_than "$old")
    docker kill "$old" >/dev/null
    await "another leader" has_other_leader "$survivor" "$old"
    await "new readings at the Web Admin" has_more_readings "$(readings)"
    echo "$old is lost; $(leader "$survivor") leads, and readings arrive"
    docker start "$old" >/dev/null
    await_boot "$old"
    await "the node to return" all_alive "$old"
}

has_handed_over() { on "$(other_than "$1")" journalctl --quiet --output cat --unit quire | grep "$1 handed over: it was stop"; }

upgrade() {
    step "Install a newer package, on the leader last"
    local version old machine before
    version=$(dpkg-deb --field "$packages"/quire_*.deb Version)+1
    for package in "$packages"/quire{,-admin}_*.deb; do dpkg-deb --extract "$package" "$work/root"; done
    deploy/dist/deb.sh --fast --version "$version" "$work/root/usr/bin" "$work/newer" >/dev/null
    old=$(leader "${nodes[0]}")
    for machine in "$admin" $(printf '%s\n' "${nodes[@]}" | grep -vx "$old") "$old"; do
        [ "$machine" != "$old" ] || [ "$(leader "$old")" = "$old" ] || fail "a follower's upgrade changed the leader"
        before=$(on "$machine" systemctl show --property MainPID --value 'quire*.service')
        on "$machine" sh -c 'rm /root/*.deb'
        docker cp --quiet "$work/newer/." "$machine:/root"
        install_package "$machine"
        [ "$(on "$machine" systemctl show --property MainPID --value 'quire*.service')" != "$before" ] || fail "$machine did not restart"
        await "all nodes after the upgrade of $machine" all_alive "${nodes[0]}"
    done
    await "the event that $old handed over" has_handed_over "$old"
    await "new readings at the Web Admin" has_more_readings "$(readings)"
}

shows_page() { json "${nodes[0]}" quire devices | jq -es 'any(.counters.scans == 1234)'; }

read_page() {
    step "Read a page with Chromium, inside the unit's sandbox"
    on "$site-printers" sh -c 'mkdir /www && cat >/www/status.html' \
        <<<"<!doctype html><p id=scans></p><script>document.getElementById('scans').textContent = 1200 + 34</script>"
    docker exec --detach "$site-printers" python3 -m http.server --directory /www 8080
    on "${nodes[0]}" sh -c 'cat >/root/page.rhai && quire script put --now /root/page.rhai' <<'END'
//! name: scripted-page
//! version: 1
//! match: object-id E.11
let shown = ();
try { shown = page("/status.html"); } catch (why) { log("no page: " + why); }
if shown != () { meter("scans", parse_int(html(shown.html).select("#scans")[0].text), "/status.html#scans"); }
END
    apply_settings 'ports = [8080]'
    await "the counter that only JavaScript shows" shows_page
    on "${nodes[0]}" systemd-cgls --full --no-pager --unit quire.service >"$work/processes"
    grep -q chromium "$work/processes" || fail "Chromium does not run in the unit: $(cat "$work/processes")"
    ! grep -e --no-sandbox "$work/processes" || fail "Chromium runs without its own sandbox"
    apply_settings 'ports = []'
}

remove_package() {
    step "Remove and purge the package, and install it again"
    local node=${nodes[1]} action
    for action in remove purge; do
        apt_on "$node" "$action quire"
        ! on "$node" systemctl --quiet is-active quire || fail "the node still runs after $action"
        on "$node" test ! -e /usr/bin/quire -a -e /var/lib/quire/node.json || fail "$action left the program, or took the data"
        on "$node" test ! -e /run/quire-usb.sock || fail "$action left the socket for USB printers"
        install_package "$node"
        on "$node" test -S /run/quire-usb.sock || fail "the socket for USB printers is missing after $action and a new installation"
        await "the node to return after $action" all_alive "$node"
        lists_printers "$node" quire >/dev/null
    done
}

# has_release_devices PROGRAM: every device of the release's listing, with its counters.
has_release_devices() {
    local essence='map({id, serial, model, counters, supplies: [.supplies[]?.level]}) | sort_by(.id)'
    json "$site-old" "$1" devices --all |
        jq -es --slurpfile old "tests/fixtures/v8/listings/$1_devices.json" "($essence) as \$new | (\$old | $essence) as \$old
            | (\$new | length) == (\$old | length) and (\$new | contains(\$old))"
}

has_location() { json "$site-old" quire devices --all | jq -es --arg location "$1" 'any(.location == $location)'; }

# start_old_site PROGRAM: the fixture's three nodes share one machine. The first is the service.
start_old_site() {
    on "$site-old" sh -e <<END
systemctl stop quire 'quire-n*'
mkdir -p /run/systemd/system/quire.service.d
printf '[Service]\nExecStart=\nExecStart=$1 node\n' >/run/systemd/system/quire.service.d/program.conf
systemctl daemon-reload
systemctl start quire
for node in n2 n3; do systemd-run --quiet --collect --unit quire-\$node $1 node --data-dir /root/\$node; done
END
    await "the release's cluster" all_alive "$site-old"
    await "the release's devices" has_release_devices quire
}

take_over() {
    step "Take over the data directories of release 0.1.0"
    on "$site-old" sh -c 'cd /root && tar -xz && mv n1 /var/lib/quire && mv admin /var/lib/quire-admin' <tests/fixtures/v8/data.tar.gz
    apt_on "$site-old" 'install ./*.deb'
    for node in n2 n3; do on "$site-old" systemd-run --quiet --collect --unit "quire-$node" quire node --data-dir "/root/$node"; done
    await "the release's cluster" all_alive "$site-old"
    await "the release's devices" has_release_devices quire
    await "the release's devices at the Web Admin" has_release_devices quire-admin

    step "Pass the data between the package's RocksDB and Debian's"
    docker cp --quiet "$work/programs/quire" "$site-old:/opt/quire"
    on "$site-old" ldd /opt/quire | grep librocksdb.so.7.8 || fail "$programs/quire does not link Debian's RocksDB"
    local device program written=
    device=$(jq -rs '.[0].id' tests/fixtures/v8/listings/quire_devices.json)
    # Each start turns the last one's log into table files, so each library reads both kinds of the other's files.
    for program in /usr/bin/quire /opt/quire /usr/bin/quire /opt/quire; do
        start_old_site "$program"
        [ -z "$written" ] || await "the location that the last program wrote" has_location "$written"
        written="$program at $SECONDS"
        await "a change by $program" on "$site-old" quire device set "$device" "location=$written"
        on "$site-old" grep -m1 -o 'RocksDB version: .*' /var/lib/quire/db/LOG
    done
}

trap finish EXIT
exec </dev/null
prepare
form_cluster
allow_ping
lose_leader
upgrade
read_page
remove_package
docker stop "${nodes[@]}" "$admin" >/dev/null
take_over
step "Passed"
echo "From clean machines to a cluster that lists $printers printers: $to_printers s; to a Web Admin that lists them: $to_admin s"
