# What ends a persistent mount, and what does not.
# This script holds locks itself.
export KEEPFS_LOST_LOCK=ignore
restart
is_mounted() { grep -q " $work/${1-h} " /proc/mounts; }
mkdir h/app extra && echo v1 >h/app/conf
exec 3<h/app/conf
flock 3
if [ $kind = replica ]; then
    ln -s keepfs bin/mount.keepfs
    mount.keepfs "$work/h.data" "$work/extra" -o subtree=/app 3>&-
    exec 4>extra/lock
    flock 4
    restart
    echo kept >&4
    never flock -n o/app/lock true
    exec 4>&-
    soon umount extra
    soon eval '[ $(keeper | wc -l) = 1 ]'
fi

# A killed keeper, a second daemon, a start that fails and changed flags lose nothing.
kill -9 "$(keeper)"
soon grep 'was replaced' h.log
running=${pid[h]}
launch h --persistent-mount
never wait "${pid[h]}"
pid[h]=$running
stop
launch h --persistent-mount --zookeeper "127.0.0.1:${port[o]}"
never wait "${pid[h]}"
start -o noexec
soon grep " $work/h .*noexec" /proc/mounts
never flock -n o/app/conf true

if [ $kind = observer ]; then
    # With no replica in reach, the cached tree is served before calls fail.
    restart --cache cache
    kill -9 "${pid[o]}"
    stop
    launch h --persistent-mount --cache cache
    equal "$(cat h/app/conf)" v1
    launch o
    soon is_ready o
    soon is_ready h
fi

# Another subtree needs a new mount.
restart -o subtree=/app
grep -q 'other options' h.log
equal "$(cat h/conf)" v1
soon flock -n o/app/conf true
exec 3<&-

keepfs stop h
wait "${pid[h]}"
never is_mounted
never keeper
fails_with 'not permitted' touch h/new
fails_with 'not a keepfs mount point' keepfs stop h

start
stop
keepfs stop h/
never is_mounted
soon not keeper

# Without the setting, a daemon replaces the kept mount, and a stop unmounts.
start
stop
launch h
soon is_ready h
soon not keeper
stop
never is_mounted

if [ $kind = observer ]; then
    # A mount that is replaced without a quorum grants no lock in the old mount's session.
    echo >o/app/free
    start --cache cache
    exec 3<h/app/conf
    flock 3
    stop
    kill -9 "${pid[o]}"
    exec 3<&-
    launch h --persistent-mount --cache cache -o subtree=/app
    soon test -e h/free
    until flock h/free sh -c "touch held; $until_go"; do sleep 0.05; done & holder=$!

    launch o
    soon test -e held
    soon flock -n o/app/conf true
    never flock -n o/app/free true
    touch go
    wait $holder
fi
