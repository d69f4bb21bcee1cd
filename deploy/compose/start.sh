#!/bin/bash
# The one start script of docker-compose.yml: `start.sh router|admin|node|printers`.
#
# Root only sets the addresses and routes, then the script starts itself anew
# as the user `quire` with no capability left. Secrets pass between containers as files on the volume /handover, mode
# 0600; they are never arguments.
set -euo pipefail
umask 077

role=$1
data=/var/lib/quire
handover=/handover
: "${NET:=10.213}"
printers=30
others=5

say() { echo "start.sh $role: $*" >&2; }

# Gives the router the first address of each network, on the interface that the engine has put into the matching one of its own.
route_between_networks() {
    local network device
    for network in 1 2 3; do
        device=$(ip -4 -brief address show to "$NET.10$network.0/24" | sed 's/[@ ].*//')
        ip -4 address flush dev "$device"
        ip address add "$NET.$network.1/24" dev "$device"
    done
    say "routes between $(ip -4 -brief address show | awk '$1 != "lo" { printf "%s ", $3 }')"
}

# Moves this container into the network of ADDRESS. The engine's address stays for the published port, without its network, so
# that a node does not take that for one of the site's. The console answers through the engine, whatever the client's address is.
join_network() {
    local gateway device published
    read -r _ _ gateway _ device _ < <(ip -4 route show default)
    published=$(ip -4 -brief address show dev "$device" | awk '{ sub("/.*", "", $3); print $3 }')

    ip -4 address flush dev "$device"
    ip address add "$ADDRESS/24" dev "$device"
    ip route add default via "${ADDRESS%.*}.1"

    ip address add "$published/32" dev "$device"
    ip route add default via "$gateway" dev "$device" onlink table 100
    ip rule add from "$published" table 100
}

# What needs root. A printers' container answers on further addresses.
prepare() {
    if [ "$role" = router ]; then
        route_between_networks
        exec sleep infinity
    fi
    join_network
    if [ "$role" = printers ]; then
        local device
        device=$(ip -4 -brief address show to "$ADDRESS" | sed 's/[@ ].*//')
        for host in $(seq 101 $((100 + printers + others))); do
            ip address replace "${ADDRESS%.*}.$host/24" dev "$device"
        done
    else
        chown quire: "$data" "$handover"
    fi
    exec setpriv --reuid quire --regid quire --init-groups --bounding-set=-all --inh-caps=-all --no-new-privs "$0" "$@"
}

# wait_until WHAT COMMAND...: two minutes at most, then the container ends and is started anew.
wait_until() {
    local what=$1
    shift
    for _ in $(seq 240); do
        if "$@"; then return; fi
        sleep 0.5
    done
    say "gave up waiting for $what"
    exit 1
}

alive() { QUIRE_CONSOLE=127.0.0.1:7480 quire-healthcheck 2>/dev/null; }

# put NAME: stdin becomes a file of the handover volume, whole or not at all.
put() {
    cat >"$handover/.$1"
    [ -s "$handover/.$1" ] && mv "$handover/.$1" "$handover/$1"
}

# Beside the Web Admin: the site, and the files of the nodes' template.
open_site() {
    wait_until "the Web Admin" alive
    [ ! -e "$handover/secret" ] || return 0
    # A volume from before 0.6.0 has an enrolled site already.
    if [ ! -e "$handover/site" ] && [ ! -e "$handover/connect" ]; then
        quire-admin --data-dir "$data" site add compose | sed -n 's/^connect: //p' | put connect
    fi
    sed "s/10\.213\./$NET./g" /usr/local/lib/quire/settings.toml | put settings.toml
    quire secret create | put secret
}

# Runs `start.sh STEP` beside the program that this shell becomes, and ends that when the step fails.
beside() { { "$0" "$1" || kill "$$"; } & }

case $role in
    router | printers | node | admin) if [ "$(id -u)" = 0 ]; then prepare "$@"; fi ;;
esac
case $role in
    printers)
        # Another seed for every network, so that no two printers share a serial.
        exec quire-fleet --base "${ADDRESS%.*}.101" --port 161 --printers "$printers" --others "$others" \
            --per-net $((printers + others)) --any-address --seed "$(cut -d. -f3 <<<"$ADDRESS")"
        ;;
    node)
        wait_until "the template's files" test -e "$handover/secret"
        exec quire node --data-dir "$data" --name "$NAME" --zone demo --listen 0.0.0.0:7440 --advertise "$ADDRESS:7440" --console 0.0.0.0:7480
        ;;
    admin)
        beside open_site
        exec quire-admin serve --data-dir "$data" --listen 0.0.0.0:8443 --public-address "$ADDRESS:8443" --console 0.0.0.0:7480
        ;;
    open_site) open_site ;;
    *)
        say "unknown role"
        exit 2
        ;;
esac
