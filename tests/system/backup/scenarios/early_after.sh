# `after` runs once the source is read, and neither it nor the copies wait for the other. It
# gets no name of a snapshot that may still fail.
. "$here/../backup/scenarios/common.sh"
restart --backups
mkdir srv
echo data >srv/file
printf '%s\n' '#!/bin/sh' "echo \"\$KEEPFS_SNAPSHOT\" >>$work/said" | install /dev/stdin start
point() { echo "$work/${pid[o]}.SnapshotWritten"; }
# Starts a run of node $1, and returns when it is about to wait for its copies.
run_to_copies() {
    : >said
    touch "$(point).pause"
    backup run $1 &
    soon test -e "$(point).paused"
}
go_on() { rm "$(point).paused"; wait $!; }

for host in o h; do
    for source in "path=$work/srv" "command='seq 5'"; do
        name=$host-${source%%=*}
        node $name "full $source after=$work/start failed='touch $work/failed'" $host
        run_to_copies $name
        soon test -s said
        equal "$(count $name)" 0
        go_on
        equal "$(wc -c <said) $(count $name)" '1 1'
        never test -e failed
    done

    # A hook that names the snapshot can use it.
    hold="keepfs backup --at $work/o.data hold hold-$host@\$KEEPFS_SNAPSHOT"
    node hold-$host "full path=$work/srv after='$hold'" $host
    backup run hold-$host
    jq -e .held $nodes/hold-$host/snapshots/latest/manifest

    # A slow hook delays no snapshot, and its failure is the run's.
    node slow-$host "full path=$work/srv after='$until_go; exit 3'" $host
    fails_with 'exit code 3' backup run slow-$host &
    soon test -e $nodes/slow-$host/snapshots/latest
    touch go
    wait $!
    rm go

    # Without a snapshot, it runs once and gets no name.
    for source in "path=$work/absent" command=false "path=$work/srv before=false"; do
        : >said
        echo "full $source after=$work/start" >$nodes/$host-path/strategy
        never backup run $host-path
        equal "$(wc -c <said)" 1
    done
done
equal "$(find {o.data/backup,h.data}/hooks -maxdepth 1 -type f)" ''

# After a crash during the copies, only `failed` is left to run.
run_to_copies o-command
soon grep -rq '"command":":"' o.data/backup/hooks
lose o
launch o
soon test -e failed
equal "$(wc -l <said)" 1
