# shellcheck shell=bash
# Sourced: containers that boot systemd, as machines for tests. Their images come from `deploy/base-image.sh --systemd`.

# boot_machine ARGUMENT...: start_machine, which returns when the machine has booted.
boot_machine() {
    start_machine "$@"
    await_boot "$1"
}

# start_machine NAME IMAGE NETWORK [ADDRESS [DOCKER_OPTION...]]: its host name is NAME.
#
# systemd must mount file systems for the units' sandboxes, and Chromium makes namespaces, which Docker's own filters forbid.
# The container is not privileged: it has no devices of the host, and only its own part of the cgroup tree.
start_machine() {
    docker run --detach --name "$1" --hostname "$1" --network "$3" ${4:+--ip "$4"} --env container=docker \
        --cap-add SYS_ADMIN --security-opt seccomp=unconfined --security-opt apparmor=unconfined --cgroupns private \
        --tmpfs /run --tmpfs /run/lock --stop-signal SIGRTMIN+3 "${@:5}" "$2" \
        sh -c 'umount -R /sys/fs/cgroup && mount -t cgroup2 cgroup2 /sys/fs/cgroup && exec /sbin/init' >/dev/null
}

# await_boot NAME: "degraded" is booted, too: some units of a real machine cannot run in a container.
await_boot() {
    for _ in $(seq 240); do
        case $(docker exec "$1" systemctl is-system-running 2>/dev/null) in running | degraded) return 0 ;; esac
        sleep 0.5
    done
    echo "$1 did not boot:" >&2
    docker logs --tail 20 "$1" >&2
    return 1
}
