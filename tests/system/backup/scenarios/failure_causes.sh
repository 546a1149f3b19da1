# A failure names its cause, and a fence keeps out the streams of hosts without its lock.
. "$here/../backup/scenarios/common.sh"

: the error of a dump is in the log, and only its last line is public
printf '#!/bin/sh\n{ echo "permission denied"; seq 5000; echo last; } >&2; exit 1\n' >bin/app-dump
chmod +x bin/app-dump
node app "full command=$work/bin/app-dump"
never backup run app
soon prints 'last (the log of keepfs' backup status app --verbose
soon grep -q 'permission denied' o.log
never grep -s 'permission denied' $nodes/app/{status,run,.history}

: store reports why it has given up
mkdir $nodes/db
keepfs role $nodes/db --trust h
store() { keepfs backup store db --at "$1" -- "${@:2}"; }
store h echo first
never store h sh -c 'exit 3'
soon prints 'exit code 3' backup status db --verbose
never store h true
soon prints 'the input is empty' backup status db --verbose

: only the holder of the lock stores
mkdir o/lock/db
keepfs role $nodes/db/backup --fence o/lock/db
keepfs lock h/lock/db -- keepfs backup store db --at h -- echo primary
soon prints 'health = ok' backup status db --verbose
fails_with 'lacks its lock' store o echo standby
fails_with 'No locks' sh -c "echo standby >$nodes/db/backup"
echo standby >$nodes/db/new
fails_with 'No locks' mv $nodes/db/new $nodes/db/backup
equal "$(health db)" ok

: so it is with a task
touch $nodes/app/backup
keepfs role $nodes/app/backup --fence o/lock/db
echo 'full command="echo dump"' >$nodes/app/strategy
fails_with 'o lacks its lock' keepfs lock h/lock/db -- keepfs backup run app --at o.data
keepfs lock o/lock/db -- keepfs backup run app --at o.data
echo "full command='touch $work/began; echo dump; $until_go'" >$nodes/app/strategy
keepfs lock o/lock/db -- sh -c 'touch locked; until [ -e began ]; do sleep 0.1; done' & holder=$!
soon test -e locked
fails_with 'o lacks its lock' backup run app & run=$!
wait $holder
touch go
wait $run

: a stream ends with its lock
touch o/guard
keepfs role $nodes/db/backup --no-fence
keepfs role $nodes/db/backup --fence o/guard
exec 8>>h/guard
flock 8
exec 7>h/backup/node/db/backup
echo half >&7
flock -u 8
never echo rest >&7
exec 7>&- 8>&-
soon prints 'a fence has refused it' backup status db --verbose
equal "$(backup restore db -)" primary

: no fence keeps keepfs from recording that
for directory in o/backup $nodes $nodes/db; do
    fails_with 'fence that' keepfs role $directory --fence o/guard
    fails_with 'not permitted' setfattr -n user.keepfs.fence -v /guard $directory
done
mkdir -p $nodes/files/backup o/brought
fails_with 'without a fence' keepfs role $nodes/files/backup --fence o/guard
fails_with 'not permitted' setfattr -n user.keepfs.fence -v /guard $nodes/files/backup

: a fence that has come in another way fails the node
keepfs role o/brought --fence o/guard
flock o/guard mv -T o/brought $nodes/files/backup
fails_with 'a fence covers' backup status files --verbose
keepfs role $nodes/files/backup --no-fence
never prints 'a fence covers' backup status files --verbose
keepfs role o --fence o/guard
fails_with 'a fence covers' backup status db --verbose
keepfs role o --no-fence
