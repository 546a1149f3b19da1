#!/bin/sh
# Process 1 of user-mode Linux. Runs user.sh with $program.
export PATH=/usr/sbin:/usr/bin:/sbin:/bin
mount -t proc proc /proc
ln -s /proc/self/fd /dev/fd
insmod "/usr/lib/uml/modules/$(uname -r)/kernel/fs/fuse/fuse.ko"
bash "$(dirname "$0")/user.sh" "$program" && echo "all of it worked"
# The console is written asynchronously.
sleep 1
