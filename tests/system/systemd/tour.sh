#!/bin/bash
# Process 1 of user-mode Linux. Runs a playground of $program and the tour of $readme, both as an
# ordinary user. The pause at the end lets the console drain.
set -eu
export PATH=/run/bin:/usr/sbin:/usr/bin:/sbin:/bin

if [ $$ = 1 ]; then
    trap 'sleep 1' EXIT
    insmod "/usr/lib/uml/modules/$(uname -r)/kernel/fs/fuse/fuse.ko"
    mount -t proc proc /proc
    mount -t tmpfs run /run
    install -D "$program" /run/bin/keepfs
    install "$0" /run/script
    sed -n '/^cd \/mnt\/k$/,/^```$/p' "$readme" | sed '$d' > /run/tour

    for directory in /dev /etc /mnt /tmp /usr/share/doc; do
        mount -t tmpfs empty $directory
    done
    mknod -m 666 /dev/null c 1 3
    mknod -m 666 /dev/fuse c 10 229
    ln -s /proc/self/fd /dev/fd
    ln -s /proc/mounts /etc/mtab
    echo user:x:4711:4711::/tmp:/bin/sh > /etc/passwd
    seq 100000 > /usr/share/doc/numbers
    ip link set lo up

    setpriv --reuid 4711 --regid 4711 --clear-groups /run/script ||
        tail -n 20 /mnt/k/.replicas/*/keepfs.log
    exit
fi

start() {
    rm -f /tmp/output
    keepfs playground /mnt/k > /tmp/output &
    until grep -qsx ready /tmp/output; do
        kill -0 $!
        sleep 0.5
    done
}

stop() {
    kill $!
    wait $!
    if grep fuse.keepfs /proc/mounts; then exit 1; fi
}

# Before Linux 6.6, the playground names the setting that a user needs for backup streams.
start
setting=$(grep -o 'KEEPFS_MOUNT_OPTIONS=[a-z_]*' /tmp/output || true)
stop
[ -z "$setting" ] || export "$setting"

start
bash -eo pipefail /run/tour
grep resident /mnt/k/a/.keepfs/metrics
stop
echo all of it worked
