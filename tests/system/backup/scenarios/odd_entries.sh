# Busy files, holes and mounts that come and go, on a replica and on an observer.
. "$here/../backup/scenarios/common.sh"
restart --backups

for host in o h; do
    top=$work/files-$host
    mkdir -p $top/{db,home/remote,run/user/1000}
    node $host "full path=$top keep='last 1'" $host
    echo 0 >$top/day
    echo calm >$top/db/busy
    seq 20000 >$top/large

    # The kernel keeps root out of a user's mount, so that needs no server.
    exec 8<>/dev/fuse
    mount -i -t fuse.sshfs -o fd=8,rootmode=40000,user_id=1000,group_id=1000 remote $top/home/remote
    mount -t tmpfs none $top/run/user/1000
    echo 1 >$top/run/user/1000/bus
    soon backup run $host
    grep -q "^skipped mount = $top/home/remote" $nodes/$host/run
    umount $top/run/user/1000
    backup run $host

    # A file that is shorter than its size looks as if it changed during every read.
    mount --bind /sys/devices/system/cpu/online $top/db/busy
    for day in 1 2; do
        echo $day >$top/day
        fails_with 'db/busy: it changed' backup run $host
    done
    equal "$(going $host)" 2
    equal "$(backup restore $host:$top/day -)" 2
    equal "$(backup restore $host:$top/db/busy -)" calm
    fails_with 'db/busy: it changed while it was read; it comes from' backup restore $host:$top back-$host
    equal "$(cat back-$host/{day,db/busy} | xargs)" '2 calm'
    backup restore $host:$top rest-$host --exclude busy
    backup ls $host:$top/db
    prints "$top/day" backup diff "$host@$(backup list $host --json | jq -r first.snapshot)"
    prints "$(sed -n 's/^snapshot = //p' $nodes/$host/run)" backup verify $host

    # The busy file hides no loss, and does not keep one from being accepted.
    rm $top/large
    echo 3 >$top/day
    fails_with 'has shrunk' backup run $host
    equal "$(backup restore $host:$top/day -)" 2
    backup accept $host
    equal "$(backup restore $host:$top/day -)" 3

    mkdir log-$host
    echo first >log-$host/lastlog
    truncate -s 200G log-$host/lastlog
    echo last >>log-$host/lastlog
    for block in 9 30 31; do echo $block | dd of=log-$host/mixed bs=1M seek=$block status=none; done
    truncate -s +17M log-$host/mixed

    node sparse-$host "full path=$work/log-$host verify=yes" $host
    backup run sparse-$host
    backup restore sparse-$host:$work/log-$host holes-$host
    cmp -n 10M {log,holes}-$host/lastlog
    cmp -i 204790M {log,holes}-$host/lastlog
    backup restore sparse-$host:$work/log-$host/mixed verified-$host --verify
    for copy in holes-$host/mixed verified-$host $nodes/sparse-$host/snapshots/latest/files$work/log-$host/mixed; do
        cmp $copy log-$host/mixed
    done
    backup restore sparse-$host:$work/log-$host/mixed - | cmp - log-$host/mixed

    node yields-$host "full command='nice; ionice'" $host
    backup run yields-$host
    equal "$(xargs <$nodes/yields-$host/backup)" "$(($(nice) > 10 ? $(nice) : 10)) best-effort: prio 7"
done
