#!/bin/bash
# PostgreSQL for tests. The server, or the database, lasts until this script's standard input closes, however its user ends.
#
#     postgres.sh server FSYNC                   starts a server that listens on a Unix socket only
#     postgres.sh standby DIR                    starts a streaming standby of the server in DIR
#     postgres.sh database DIR NAME TEMPLATE     creates a database on the server in DIR
#
# The one line of output is `ready DIR`, or `missing` where PostgreSQL is not installed. DIR has the socket, and the programs in `bin`.
set -euo pipefail
export LC_ALL=C
cd /

server() {
    # Debian has one directory of programs for each version, outside PATH.
    local initdb
    initdb=$(PATH=$(printf '%s:' /usr/lib/postgresql/*/bin)$PATH command -v initdb) || { echo missing; exit; }
    dir=$(mktemp -d) postgres=
    trap 'set +e; [ -z "$postgres" ] || kill -QUIT "$postgres"; wait; rm -rf "$dir"' EXIT
    ln -s "${initdb%/*}" "$dir/bin"

    # PostgreSQL refuses to run as root.
    local as=()
    if [ "$(id -u)" = 0 ]; then
        chown nobody: "$dir"
        as=(setpriv --reuid=nobody --regid="$(id -g nobody)" --clear-groups)
    fi
    if [ $# = 2 ]; then
        "${as[@]}" "$dir/bin/pg_basebackup" -D "$dir/data" -h "$2" -p 5432 -U quire --write-recovery-conf --checkpoint=fast --no-sync
    else
        "${as[@]}" "$dir/bin/initdb" -D "$dir/data" -U quire -A trust --no-locale -E UTF8 --no-sync >/dev/null
    fi
    # Each of the tests that run at once may have two Web Admins with their pools.
    "${as[@]}" "$dir/bin/postgres" -D "$dir/data" -k "$dir" -p 5432 -c listen_addresses= -c max_connections=1000 -c fsync="$1" \
        -c full_page_writes="$1" </dev/null >"$dir/log" 2>&1 &
    postgres=$!
    for _ in {1..1200}; do
        if "$dir/bin/pg_isready" --quiet -h "$dir" -p 5432 -U quire -d postgres; then return; fi
        kill -0 "$postgres" 2>/dev/null || break
        sleep 0.05
    done
    cat "$dir/log" >&2
    exit 1
}

standby() {
    server off "$1"
}

database() {
    dir=$1 name=$2
    export PGHOST=$dir PGPORT=5432 PGUSER=quire
    "$dir/bin/createdb" --template "$3" "$name"
    trap '"$dir/bin/dropdb" --force "$name" 2>/dev/null' EXIT
}

case $#:${1:-} in
    2:server | 2:standby | 4:database) "$@" ;;
    *) echo "usage: postgres.sh server FSYNC | standby DIR | database DIR NAME TEMPLATE" >&2; exit 2 ;;
esac
echo "ready $dir"
read -r _ || true
