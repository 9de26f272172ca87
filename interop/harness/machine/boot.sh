#!/usr/bin/env bash
# Boots a Debian system in namespaces of its own, with systemd as its first process. machine.py calls this script.
#
#   boot.sh SYSTEM WORK CGROUP NAME [VOLUME]
#
# SYSTEM is a folder made by debootstrap; it is not changed. WORK gets the changed files, and the root of the new system.
# CGROUP is a new folder in the hierarchy of version 2. VOLUME is a folder that the system gets as /mnt.
# All mounts disappear with the last process.
set -euo pipefail
system=$1 work=$2 cgroup=$3 name=$4 volume=${5:-}
mkdir "$work"/{changed,overlay,root} "$cgroup"
echo $$ >"$cgroup/cgroup.procs"
export system work name volume

inside() {
    mount --make-rprivate /
    mount -t overlay overlay -o "lowerdir=$system,upperdir=$work/changed,workdir=$work/overlay" "$work/root"
    cd "$work/root"
    mount -t proc proc proc
    mount -t sysfs -o ro sysfs sys
    mount -t cgroup2 cgroup2 sys/fs/cgroup
    mount -t tmpfs -o mode=755 tmpfs dev
    for device in null zero full random urandom tty; do
        touch "dev/$device"
        mount --bind "/dev/$device" "dev/$device"
    done
    mkdir dev/pts dev/shm
    mount -t devpts -o newinstance,ptmxmode=0666,mode=620 devpts dev/pts
    ln -s pts/ptmx dev/ptmx
    ln -s /proc/self/fd dev/fd
    mount -t tmpfs tmpfs run
    mount -t tmpfs tmpfs tmp
    [ -z "$volume" ] || mount --bind "$volume" mnt
    ip link set lo up
    hostname "$name"
    echo "$name" >etc/hostname
    printf '%s\n' '127.0.0.1 localhost' "127.0.1.1 $name" >etc/hosts
    : >etc/resolv.conf
    mkdir .host
    pivot_root . .host
    cd /
    umount -l /.host
    rmdir /.host
    exec env -i container=quorate PATH=/usr/sbin:/usr/bin:/sbin:/bin /lib/systemd/systemd --log-target=console
}
export -f inside
exec unshare --mount --pid --net --uts --ipc --cgroup --fork --kill-child bash -euc inside
