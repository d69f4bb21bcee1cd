#!/bin/sh
# Allows ping sockets to a user's group. quire.service runs it as root before each start.
#
#     allow-ping.sh USER
#
# The kernel has one range of groups. A file in sysctl.d would replace it, and could take ping from other users.
set -eu

setting=/proc/sys/net/ipv4/ping_group_range
group=$(id -g "${1:?usage: allow-ping.sh USER}")
# `read` takes one byte at a time, and the kernel then ends the file after the first.
range=$(cat "$setting")
low=${range%%[!0-9]*}
high=${range##*[!0-9]}

if [ "$low" -gt "$high" ]; then
    wanted="$group $group"
elif [ "$group" -lt "$low" ]; then
    wanted="$group $high"
elif [ "$group" -gt "$high" ]; then
    wanted="$low $group"
else
    exit 0
fi

if ! echo "$wanted" >"$setting"; then
    echo "Cannot allow ping. For a container, set net.ipv4.ping_group_range to \"$wanted\" in its options." >&2
    exit 1
fi
echo "Allowed ping: net.ipv4.ping_group_range was \"$low $high\", and is \"$wanted\"."
