# shellcheck shell=bash disable=SC2154
# Sourced: what the tests of the packages share. They set `site` (the network's name), `net` (its first three bytes),
# `printers` (a number, for start_printers), `machines` (all containers) and `work` (a temporary directory).

# shellcheck source=deploy/dist/machines.sh
. deploy/dist/machines.sh

step() { printf '\n== %s\n' "$*"; }
fail() { echo "${0##*/}: $*" >&2; exit 1; }
on() { docker exec --interactive "$@"; }
json() { on "$@" --format json </dev/null; }

# await WHAT COMMAND...: for `await_seconds` at most, or two minutes.
await() {
    local deadline=$((SECONDS + ${await_seconds:-120}))
    until "${@:2}" >"$work/last" 2>&1; do
        [ "$SECONDS" -lt "$deadline" ] || fail "gave up waiting for $1: $(tail -n 5 "$work/last")"
        sleep "${poll_seconds:-0.3}"
    done
}

# in_parallel FUNCTION MACHINE...
in_parallel() {
    local machine pid pids=()
    for machine in "${@:2}"; do
        "$1" "$machine" &
        pids+=($!)
    done
    for pid in "${pids[@]}"; do wait "$pid"; done
}

remove_machines() {
    docker rm --force --volumes "${machines[@]}" >/dev/null 2>&1 || true
    docker network rm "$site" >/dev/null 2>&1 || true
}

finish() {
    local status=$? machine
    if [ "$status" != 0 ]; then
        for machine in "${machines[@]}"; do
            docker exec "$machine" journalctl --quiet --no-pager --lines 12 --unit 'quire*' 2>/dev/null | grep -v -e /setup -e /welcome || true
        done
    fi
    [[ $status != 0 && -n ${KEEP:-} ]] || remove_machines
    rm -rf "$work"
}

# apt_on MACHINE ARGUMENTS: the output goes to $work/MACHINE.apt.
apt_on() {
    on --env DEBIAN_FRONTEND=noninteractive "$1" sh -c "cd /root && apt-get -y -q $2" </dev/null >"$work/$1.apt" 2>&1 ||
        fail "apt-get $2 on $1: $(cat "$work/$1.apt")"
}

# start_printers IMAGE QUIRE_FLEET: simulated printers from address 101 on.
start_printers() {
    docker run --detach --init --name "$site-printers" --network "$site" --ip "$net.100" --cap-add NET_ADMIN "$1" \
        sleep 7200 >/dev/null
    docker cp --quiet "$2" "$site-printers:/usr/local/bin/"
    for host in $(seq 101 $((100 + printers))); do echo "address add $net.$host/24 dev eth0"; done | on "$site-printers" ip -batch -
    docker exec --detach "$site-printers" quire-fleet --base "$net.101" --port 161 --printers "$printers" --others 0 --any-address
}
