# An ordinary user restarts `keepfs up`. This needs no feature of a recent kernel.
#
# Usage, as root in new mount and network namespaces: bash user.sh KEEPFS
set -eux
if [ $UID = 0 ]; then
    ip link set lo up
    mount -t tmpfs none /run
    mknod -m 666 /run/fuse c 10 229 && mount --bind /run/fuse /dev/fuse
    install -m 755 "$1" /run/keepfs && install -m 644 "$0" /run/user.sh
    install -d -o nobody /run/home && cd /run/home
    exec setpriv --reuid nobody --regid nogroup --clear-groups \
        env -i HOME=/run/home PATH=/run:/usr/bin:/bin bash /run/user.sh
fi

soon() { for _ in $(seq 600); do "$@" && return; sleep 0.1; done 2>/dev/null; false; }
fails() { ! "$@"; }
start() { : >out; keepfs up keep --persistent-mount >out & daemon=$!; soon grep -qx ready out; }

start
soon mkdir keep/app
keepfs lock keep/job -- bash -ec '
    cd keep/app; exec >>log
    until [ -e ~/go ]; do echo $((++line)); echo $line >last; sleep 0.01; done' & job=$!
soon test -s keep/app/log
for _ in 1 2 3 4 5; do
    kill $daemon; wait $daemon
    start
    fails flock -n keep/job true
done
touch go
wait $job
seq "$(cat keep/app/last)" | cmp - keep/app/log

(cd keep/app; exec <last; touch ~/open; soon test -e ~/back; grep -x new; cat last) & reader=$!
soon test -e open
kill -9 $daemon; fails wait $daemon
start
echo new >keep/app/last
touch back
wait $reader

kill $daemon; wait $daemon
keepfs stop keep
fails grep /run/home/keep /proc/mounts
fails touch keep/file
start
keepfs stop keep
wait $daemon
fails grep /run/home/keep /proc/mounts
