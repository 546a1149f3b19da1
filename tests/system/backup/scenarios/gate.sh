# Every way into the catalog, against every way for a source to go wrong. Each cell has a node that
# keeps one snapshot. It gets a good one and two bad ones, and is then pruned.
. "$here/../backup/scenarios/common.sh"
KEEPFS_RESTIC_LISTEN=8000 relaunch --zookeeper 127.0.0.1:2181
: >o/backup/strategy/restic

# The good sources are too small for a loss to show in their size, except `large`.
mkdir from
sqlite3 app.db 'create table t(a); insert into t values (1)'
sqlite3 app.db .dump >from/small
seq 20000 >from/large
tar czf from/no-members -T /dev/null
mkdir empty; tar cf from/no-files empty
sqlite3 gone.db .dump >from/no-tables
xz </dev/null >from/nothing
head -n -1 from/small >from/truncated
echo 1 | tee from/shrunk >from/blank
sqlite3 app.db 'begin exclusive' '.system sqlite3 app.db .dump >from/failed 2>/dev/null; :'
grep -q 'due to errors' from/failed

# Each stores the file or the directory $cell.d/data, in the node $cell.
by_command() { backup run $cell; }
by_stream() { cp $cell.d/data $nodes/$cell/backup; }
by_observer() { cp $cell.d/data h/backup/node/$cell/backup; }
by_store() { backup store $cell -- cat $cell.d/data; }
by_stdin() { as_client $cell backup --stdin <$cell.d/data; }
by_rename() { cp $cell.d/data $nodes/$cell/new; mv $nodes/$cell/{new,backup}; }
by_container() { as_client $cell backup --host pod-$SRANDOM "$work/$cell.d/data"; }
by_zookeeper() {
    /usr/bin/python3 -c 'import sys, kazoo.client
zk = kazoo.client.KazooClient("127.0.0.1:2181", auth_data=[("digest", sys.argv[1])])
zk.start()
zk.set(sys.argv[2], sys.stdin.buffer.read())' \
        "$(backup key login $cell)" /backup/node/$cell/backup <$cell.d/data
}
by_run() { backup run $cell; }
by_restic() { as_client $cell backup "$work/$cell.d"; }
by_spool() {
    mkdir -p $nodes/$cell/backup
    backup store $cell --replace -- cp -r $cell.d $nodes/$cell/backup
}

check() {
    local way=$1 fault=$2 cell=$1-$2 good=small line=stream
    local target=$cell
    case $way in
    command) line="full command='cat $work/$cell.d/data'" ;;
    stdin) line=restic target+=:/stdin ;;
    run) line="full path=$work/$cell.d" target+=:$work/$cell.d/data ;;
    restic | container) line=restic target+=:$work/$cell.d/data ;;
    spool) target+=:/$cell.d/data ;;
    esac
    [ $fault != shrunk ] || good=large

    mkdir $cell.d
    node $cell "$line keep='last 1'"
    cp from/$good $cell.d/data
    by_$way >/dev/null || fail "$cell: the good backup"

    if [ $fault = emptied ]; then rm $cell.d/data; else cp from/$fault $cell.d/data; fi
    [ $fault != blank ] || echo 'held: its host is new, and may lack its files' >$nodes/$cell/paused
    for _ in 1 2; do by_$way &>/dev/null || :; done

    equal "$cell $(health $cell)" "$cell failed"
    rm -f $nodes/$cell/paused
    backup prune $cell >/dev/null
    backup restore $target - 2>/dev/null | cmp - from/$good || fail "$cell: the restore"
    equal "$cell $(jq .going $nodes/$cell/snapshots/latest/manifest)" "$cell null"
}

for way in command stream rename observer store zookeeper stdin; do
    for fault in no-members no-files no-tables nothing truncated failed shrunk blank; do check $way $fault; done
done
for way in run restic spool; do
    for fault in emptied shrunk blank; do check $way $fault; done
done
check container truncated

# The next good snapshot ends the failure, although it has yet another host name.
cell=container-truncated
cp from/small $cell.d/data
by_container
backup status $cell

# An empty source can be accepted, and is then the baseline. A failed one cannot.
for way in store stdin; do
    cell=$way-no-members
    backup accept $cell
    by_$way
    backup status $cell
    fails_with 'sqlite3 has failed' backup accept $way-failed
done

# Without a rule, a stream that has shrunk is the backup, but a problem until it is accepted.
mkdir $nodes/plain
former=$(backup store plain --json <from/large | jq -r .snapshot)
for _ in 1 2; do backup store plain <from/shrunk; done
cmp $nodes/plain/backup from/shrunk
fails_with 'keepfs backup accept' backup status plain --verbose
prints "$former: it is the last of the former size" backup restore plain -
echo 'stream keep="last 1"' >$nodes/plain/strategy
equal "$(going plain)" 1
grep -q "^stays = $former" $nodes/plain/prune
backup accept plain
backup status plain
equal "$(going plain)" 2

# One confirmation covers a cycle of large and small streams.
mkdir $nodes/cycle
for size in large shrunk; do backup store cycle <from/$size; done
backup accept cycle
for size in large shrunk; do backup store cycle <from/$size; done
backup status cycle

# It covers no stream that is much larger or smaller than the accepted one.
mkdir $nodes/sizes
store() { head -c $1 /dev/zero | tr '\0' x | backup store sizes &>/dev/null; }
store 2M; store 60K
backup accept sizes
for cell in 100K:ok 30K:ok 400K:failed 12K:failed; do
    store 6M; store ${cell%:*}
    equal "${cell%:*}:$(health sizes)" $cell
done

# An incremental archive of a source that has lost its files is no increment.
mkdir $nodes/tar
tar -g state -cf $nodes/tar/backup from
rm from/*
never tar -g state -cf $nodes/tar/backup from
