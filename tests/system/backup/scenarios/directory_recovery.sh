# Neither a saved tree nor a recovery lets a directory fall behind its snapshots unnoticed.
. "$here/../backup/scenarios/stored_scripts.sh"
directories kept replaced by_hand sticky failing
on=o

: a run by root does not stop the runs of the user whose line it is
chown 1001 $nodes/by_hand/backup
line=(keepfs backup store by_hand --at o -- sh -ec 'cd $KEEPFS_BACKUP_DIR; mkdir d; id -u >d/uid')
"${line[@]}" 2>/dev/null
as 1001 "${line[@]}" 2>/dev/null
equal "$(restored by_hand)" d/uid:1001

: a sticky directory keeps the files of root from a user who runs the same line
chmod 1777 $nodes/sticky/backup
line=(keepfs backup store sticky --at o -- sh -ec 'cd $KEEPFS_BACKUP_DIR; echo 1 >$(id -u).$$')
as 1001 "${line[@]}" 2>/dev/null
as 1001 "${line[@]}" 2>/dev/null
equal "$(ls $nodes/sticky/backup | cut -d. -f1 | xargs)" 1001
"${line[@]}" 2>/dev/null
as 1001 "${line[@]}" 2>/dev/null
never as 1001 "${line[@]:0:4}" --replace "${line[@]:4}" 2>/dev/null
test -s $nodes/sticky/backup/0.*

: so does one further down
chmod 0777 $nodes/sticky/backup
line=(keepfs backup store sticky --at o -- sh -ec 'cd $KEEPFS_BACKUP_DIR; mkdir -pm 1777 d; echo 1 >d/$(id -u)')
"${line[@]:0:4}" --replace "${line[@]:4}" 2>/dev/null
as 1001 "${line[@]}" 2>/dev/null
equal "$(ls $nodes/sticky/backup/d | xargs)" '0 1001'

: a restore of the tree leaves the files alone
by_itself kept 'echo 1 | tee db >gone; echo >../commit'
by_itself failing 'echo 1 >wal1; echo >../commit'
keepfs tree save before.tree --at o
by_itself kept 'echo 2 | tee db >wal; rm gone; echo >../commit'
keepfs tree restore before.tree o
equal "$(cd $nodes/kept/backup; grep -H '' * | xargs)" 'db:2 wal:2'

: after a recovery the node fails until its files are up to date
soon test -s $nodes/.keepfs-tree/.saved
by_itself kept 'echo 3 >db; echo >../commit'
store replaced 'echo 1 >db' 2>/dev/null
job='echo 1 >wal$SEGMENT; exit $CODE'
SEGMENT=2 CODE=1 flag=--add never store failing "$job" 2>/dev/null
kill -INT "${pid[h]}"; wait "${pid[h]}"
lose o
mv o.data old
keepfs recover --from old --key key o.data >report
launch o
soon is_ready o
for name in kept replaced failing; do
    soon prints held backup status $name --verbose
    backup resume $name >/dev/null
done

soon prints 'since the recovery' backup status kept --verbose
has_health failed kept
never by_itself kept 'echo >../commit' 2>/dev/null
equal "$(restored kept)" 'db:3 wal:2'

backup restore kept last_good >/dev/null
cp last_good/* $nodes/kept/backup/
rm -f $nodes/kept/backup/gone
never by_itself kept 'echo >../commit' 2>/dev/null
backup accept kept
by_itself kept 'echo 4 >next; echo >../commit'
equal "$(restored kept)" 'db:3 next:4 wal:2'
soon has_health ok kept

: a suspect snapshot can be ahead of the directory too
soon prints 'since the recovery' backup status failing --verbose
prints 'Also, ' backup status failing --verbose
SEGMENT=3 CODE=0 flag=--add never store failing "$job" 2>/dev/null
has_health failed failing

: a run that starts in an empty directory needs none of that
flag=--replace store replaced 'echo 2 >other' 2>/dev/null
equal "$(restored replaced)" other:2
