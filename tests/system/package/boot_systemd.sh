#!/bin/sh
# Process 1 of user-mode Linux. Boots the clean root with systemd, into the unit $goal. Runs the
# script $prepare first, if there is one.
set -eu
export PATH=/usr/sbin:/usr/bin:/sbin:/bin scratch=/mnt
for module in fuse/fuse overlayfs/overlay; do
    insmod "/usr/lib/uml/modules/$(uname -r)/kernel/fs/$module.ko"
done
ip link set lo up
exec "$(dirname "$0")/boot.sh" sh -ec '
    cp /root/lifecycle.service /etc/systemd/system
    echo 0123456789abcdef0123456789abcdef > /etc/machine-id
    [ -z "$prepare" ] || bash "/root/$prepare"
    exec /lib/systemd/systemd --unit="$goal"'
