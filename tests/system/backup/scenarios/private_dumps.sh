# Only those who were named can read a node's dumps, and nobody gets one dump for another.
. "$here/../backup/scenarios/common.sh"
umask 022
db=$nodes/db
# Prints how many of the four paths to the newest stream the user $1 can read.
ways() { sync h; as "$1" cat {o,h}/backup/node/db/{backup,snapshots/latest/stream} 2>/dev/null | grep -c dump || :; }

: no mode admits a reader, and no copy brings one along
mkdir h/backup/node/db
echo dump >h/backup/node/db/backup
equal "$(ways 0) $(ways 1001)" '4 0'
echo dump >own && chown 1001:500 own
rsync -a --inplace own $db/backup
equal "$(ways 1001)" 0
chmod 666 $db/backup
equal "$(ways 1001)" 0
fails_with 'Permission denied' as 1001 /usr/bin/python3 -c "import ctypes, os, struct
how = struct.pack('QQQ', os.O_RDWR, 0, 0)
os.read(ctypes.CDLL(None).syscall(437, -100, b'$db/backup', how, len(how)), 9)" # openat2
as 1001 sh -c "echo dump >$db/backup"

: a name widens no mode, which a copy would get
chown 1002 $db/backup
chmod 600 $db/backup
equal "$(ways 1001) $(ways 1002)" '0 4'
echo user:1001 >$db/readers
equal "$(stat -c %a {o,h}/backup/node/db/{backup,snapshots/latest/stream} | xargs)" '600 400 600 400'
equal "$(ways 1001)" 0

: a named reader needs the read bit too
chmod 644 $db/backup
for reader in user:1001 'user:1 group:500' '*'; do
    echo "$reader" >$db/readers
    equal "$reader $(ways 1001)" "$reader 4"
done
echo user:daemon group:no-such-group >$db/readers
equal "$(ways "$(id -u daemon)") $(ways 1001)" '4 0'
fails_with 'Permission denied' as 1 sh -c "echo dump >$db/backup"

: a user cannot name a reader
rm $db/readers
chmod 777 $db
as 1001 sh -c "echo '*' >$db/readers"
equal "$(ways 1001)" 0
chown 0 $db/readers && chmod 666 $db/readers
equal "$(ways 1001)" 0
chmod 644 $db/readers
equal "$(ways 1001)" 4
rm $db/readers

: the history shows a renamed dump to no other user, under none of its names
for host in o h; do
    echo "dump of $host" >$host/draft
    past=$host/.keepfs/history/$(attribute mzxid $host/draft)
    mv $host/draft $host/backup/node/db/backup.tmp
    as 1001 grep -q dump $past/draft
    mv $host/backup/node/db/backup{.tmp,}
    fails_with 'Permission denied' as 1001 cat $past/draft
    holds $past/draft "dump of $host"
done
echo dump >o/kept && ln o/kept $db/link
mv $db/link $db/backup
as 1001 grep -q dump o/kept

: one of several dumps must be named
node two 'full name=app command="echo app"'
backup run two >>run.log
holds $nodes/two/backup app
echo 'full name=roles command="echo roles"' >>$nodes/two/strategy
backup run two >>run.log
sync h
for host in o h; do
    fails_with 'not unique' cat $host/backup/node/two/backup
    never test -e $host/backup/node/two/snapshots/latest
done
equal "$(backup restore two:app -)" app
echo 'full name=app command="echo edited"' >$nodes/two/strategy
backup run two >>run.log
sync h
equal "$(cat {o,h}/backup/node/two/{backup,snapshots/latest/stream} | uniq)" edited

: each alarm of a private node is notified once, and shows no command
mkdir -m 700 $nodes/secret
task() { echo "full command='echo $1' notify='echo \"\$KEEPFS_ALARM\" >>$work/told'"; }
{ task hunter1; task hunter2; task other; } >$nodes/secret/strategy
backup run secret >>run.log
has_alarms() { [ "$(grep -c '^secret: the node is private' o/backup/alarms) $(wc -l <told)" = "$1 $1" ]; }
# In one write, because the task `other` would be gone between two, and raise its own alarm.
{ task hunter2; task other; } >two_tasks
cat two_tasks >$nodes/secret/strategy
soon has_alarms 1
task other >$nodes/secret/strategy
soon has_alarms 2
found=$(as 1001 grep -sl hunter {o,h}/.keepfs/{status,status.json,metrics} o/backup/{alarms,.[a-z]*} || :)
equal "$found" ''
chmod 755 $nodes/secret
backup run secret >>run.log
soon as 1001 grep hunter1 o/backup/alarms
equal "$(grep -c hunter told) $(wc -l <told)" '0 2'
