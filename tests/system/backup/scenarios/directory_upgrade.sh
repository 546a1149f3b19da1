# Release 0.1.9 stores nights in parts, and is then upgraded.
export PROGRAM=$release
. "$here/../backup/scenarios/nights.sh"
directories 'daily 2' accepted waiting stored jobs flight
# 0.1.9 empties the directory at each commit.
script='dump 40 >crm; echo >../commit; dump 40 >shop; echo >../commit'
run() { on_disk $1 "$script"; setsid -w bash -ec "cd $nodes/$1/backup; $script"; }
store() { "${PROGRAM:-keepfs}" backup store stored --at o -- bash -c 'dump 40 >$KEEPFS_BACKUP_DIR/$night' 2>said; }
parts() { jq -s 'map(select(.whole_directory | not)) | length' $nodes/$1/snapshots/2*/manifest; }

for n in 1 2; do
    set_clock $n 2
    for_each run accepted waiting
    store
    cp -a disk/accepted night-$n
done
for db in shop crm; do
    bash -ec "cd $nodes/jobs/backup; dump 40 >$db; md5sum $db >MD5SUMS; echo >../commit"
done
sh -c "cd $nodes/flight/backup; exec 3>open; echo half >&3; echo whole >closed; exec sleep 600" &
writer=$!
soon holds $nodes/flight/backup/closed whole

unset PROGRAM
RELEASE=shifted relaunch
kill $writer

: the files in flight are stored, as suspect, and stay
soon prints suspect backup list flight
stored flight
for directory in $(newest_files flight) $nodes/flight/backup; do
    equal "$(cat $directory/{open,closed} | xargs)" 'half whole'
done
cron flight 'echo 1 >open; echo 1 >closed'
restores flight

: old nights restore as before, but a restore that leaves out files fails
for n in 1 2; do restores accepted@$(day $n)Z night-$n; done
restores accepted
grep -q 'from 2 snapshots' restore.out
equal "$(restored accepted@$(newest accepted))" shop=2
code=0
backup restore jobs some >said 2>&1 || code=$?
equal "$code $(ls some | xargs)" '1 MD5SUMS crm'
grep -q 'skipped.*its other files are left out' said
equal "$(backup restore jobs:/shop - 2>/dev/null | sed -n 1p)" 2

: a hold of an old day keeps all that its restore reads
backup hold accepted@$(day 1)Z >/dev/null
equal "$(wc -l <$nodes/accepted/hold)" 2
backup hold accepted@$(day 1)Z --release >/dev/null
equal "$(wc -l <$nodes/accepted/hold)" 0

: all parts need the operator
has_health warning accepted waiting stored
prints 'keepfs backup accept' backup status waiting --verbose
for name in accepted stored; do backup accept $name >/dev/null; done
is_ok accepted stored

: the parts stay together while keep selects one of them, and until they are accepted
for n in 3 4 5 6; do
    set_clock $n 2
    for_each run accepted waiting
    store
    prune $n accepted waiting stored
    for name in accepted waiting; do restores $name; done
    equal "$(restored stored)" $n=$n
    is_ok accepted stored
    ((n > 3)) || { equal "$(parts accepted)" 4; restores accepted@$(day 2)Z night-2; }
done
equal "$(parts accepted) $(parts stored) $(parts waiting)" '0 0 4'
restores waiting@$(day 1)Z night-1
has_health warning waiting

backup accept waiting >/dev/null
prune 7 waiting
equal "$(parts waiting)" 0
restores waiting
is_ok waiting
