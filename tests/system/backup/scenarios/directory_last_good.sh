# No prune takes good files that share a snapshot, a name or a run with failed work.
. "$here/../backup/scenarios/nights.sh"
directories 'daily 2' forgotten beside renamed moved emptied newer removed
# Each takes the command of its first dump.
rename() { cron renamed "$1 >db.tmp; pause; mv db.tmp db"; }
move() { cron moved "mkdir new; $1 >new/db; pause; rm -rf cur; mv new cur"; }
replace() {
    first_dump=$1 backup store emptied -- \
        bash -ec 'cd $KEEPFS_BACKUP_DIR; $first_dump >crm; dump 40 >shop' 2>/dev/null
}

# The dump of a task is newer than the directory's snapshots.
echo "full name=roles command='echo roles' keep='daily 2'" >>$nodes/beside/strategy

set_clock 1 2
cron beside 'dump 40 >old'
cron forgotten 'dump 40 >old'
rename 'dump 40'
move 'dump 40'
replace 'dump 40'
cron newer 'dump 40 >www' removed 'dump 40 | tee db >www'

set_clock 2 2
for name in forgotten beside; do
    cron $name 'dump 400 >sound; broken >cut'
    backup forget $name@$(newest $name) >/dev/null
done
# Names have only the second, so the task's snapshot could sort before this one.
forgotten=$(ls $nodes/beside/snapshots | grep ^2 | sed -n 2p)
backup run beside >/dev/null

# The second version of `www` is only in a suspect snapshot when its job begins to fail.
for script in 'broken >db' 'dump 40 >www' 'rm www' 'broken >www'; do cron newer "$script"; done
cron removed 'rm www; pause; broken >www'

for n in 2 3 4; do
    set_clock $n 3
    rename broken
    move broken
    cron newer "broken >dump$n"
    never replace broken

    # Twelve hours later, another change could make what is left the day's good snapshot.
    set_clock $n 17
    before=$(newest emptied)
    chmod 6$n$n $nodes/emptied/backup/crm
    cron renamed 'dump 4 >other' moved 'dump 4 >other' removed 'dump 40 >db'
    soon not prints $before newest emptied
done
prune 4 forgotten beside renamed moved emptied newer removed
prune 5 newer
catch_up
never prints 'health = failed' backup status forgotten --verbose
RELEASE=shifted relaunch

cmp {disk/forgotten,$nodes/forgotten/backup}/sound
cmp disk/beside/sound $nodes/beside/snapshots/$forgotten/files/sound
equal "$(restored renamed)" 'db=1 other=4'
equal "$(restored moved)" 'cur/db=1 other=4'
equal "$(restored emptied)" 'crm=1 shop=1'
head -qn 1 $nodes/removed/snapshots/2*/files/www >versions
grep -qx 1 versions
head -qn 1 $nodes/newer/snapshots/2*/files/www >versions
grep -qx 2 versions
equal "$(grep -c 'good work during a failure' $nodes/newer/prune)" 1

# It goes with the files of failed work.
cron newer 'rm db dump?; dump 40 >www'
backup prune newer >/dev/null
never grep -q 'good work during a failure' $nodes/newer/prune
