#!/bin/sh
# Process 1 of a test host. Enters a copy of the clean root $debian that exists only in memory, with
# $packages and this directory's files in /root, and runs its arguments. $scratch is a directory.
# With programs=borrowed, the host also has what is installed in this machine's /usr.
set -eu
export PATH=/usr/sbin:/usr/bin:/sbin:/bin
mount -t tmpfs scratch "$scratch"
cd "$scratch"
mkdir -m 755 upper work merged
mount -t overlay root -o "lowerdir=$debian,upperdir=upper,workdir=work" merged
if [ "${programs-}" = borrowed ]; then
    mkdir -m 755 usr-upper usr-work
    mount -t overlay usr merged/usr \
        -o "lowerdir=$debian/usr:/usr,upperdir=usr-upper,workdir=usr-work"
    # The size of the host's /etc, which the guides back up, must not depend on this machine.
    cp -a /etc/java-* merged/opt
    ln -sr merged/opt/java-* merged/etc
fi
cd merged
cp "$packages"/*.deb "$(dirname "$0")"/* root
mount -t proc proc proc
mknod dev/fuse c 10 229
# Detaching the old root also releases this namespace's copies of other tests' mounts.
pivot_root . mnt
cd /
umount -l /mnt
exec "$@"
